// Parses the flags of `understudy proxy` for external servers, which are PostgreSQL servers that Understudy does not
// manage (--servers, --patroni).

import { resolve } from 'node:path';
import { ROUTER_ROLE, UnderstudyError } from '@understudy/core/cluster';
import { PATRONI_PORT, parseAddresses } from '@understudy/core/routing';
import type { ServerDiscoveryConfig } from '@understudy/router';
import { type ExternalProxyConfig } from '../../node/external-proxy.ts';
import { type LoadedSettings, loadSettings } from '../../settings/load.ts';
import { readUsersFile } from '../../settings/users-file.ts';
import type { CommandContext } from '../context/command-context.ts';
import type { ServiceOptions } from './service.ts';

/** Flags of `understudy proxy`. The flags declared here apply only to external servers. */
export interface ProxyCommandOptions extends ServiceOptions {
  readonly servers?: string;
  readonly patroni?: string;
  readonly routerUser?: string;
  readonly routerDatabase?: string;
  readonly users?: string;
  readonly port?: string;
  readonly host?: string;
  readonly consistency?: string;
  readonly tlsMode?: string;
  readonly tlsCert?: string;
  readonly tlsKey?: string;
  readonly tlsClientCa?: string;
  readonly setupSql?: boolean;
}

/**
 * Returns the external servers named by the flags or the environment, or null if there are none. Throws `bad-option` or
 * `bad-usage`.
 */
export function parseExternalServers(
  { env }: CommandContext,
  options: ProxyCommandOptions,
): ServerDiscoveryConfig | null {
  const { servers, patroni, config } = options;
  if (servers !== undefined && patroni !== undefined)
    throw new UnderstudyError('bad-usage', {
      why: '--servers and --patroni cannot be used together',
      help: 'understudy proxy --help',
    });
  if (patroni !== undefined) return { kind: 'patroni', apis: parseAddressesOption('--patroni', patroni, PATRONI_PORT) };
  if (servers !== undefined) return { kind: 'addresses', addresses: parseAddressesOption('--servers', servers) };
  // UNDERSTUDY_SERVERS is ignored if --config is given, because the configuration file may be for a cluster that
  // Understudy manages.
  const serversFromEnv = config === undefined ? env['UNDERSTUDY_SERVERS'] : undefined;
  return serversFromEnv
    ? { kind: 'addresses', addresses: parseAddressesOption('UNDERSTUDY_SERVERS', serversFromEnv) }
    : null;
}

function parseAddressesOption(option: string, text: string, defaultPort?: number): ReturnType<typeof parseAddresses> {
  try {
    return parseAddresses(text, defaultPort);
  } catch (error) {
    throw new UnderstudyError(
      'bad-option',
      { option, why: (error as Error).message, command: 'proxy' },
      { cause: error },
    );
  }
}

/**
 * Loads the configuration of a proxy for external servers. Throws `bad-option`, `bad-config`, `unknown-key` or
 * `bad-usage`.
 */
export async function loadExternalProxyConfig(
  context: CommandContext,
  options: ProxyCommandOptions,
  source: ServerDiscoveryConfig,
): Promise<{ readonly config: ExternalProxyConfig; readonly loadedSettings: LoadedSettings }> {
  const { port, host, consistency, tlsMode, tlsCert, tlsKey, tlsClientCa } = options;
  const loadedSettings = await loadSettings({
    flags: {
      port,
      host,
      consistency,
      'tls.mode': tlsMode,
      'tls.cert': tlsCert,
      'tls.key': tlsKey,
      'tls.clientCa': tlsClientCa,
    },
    env: context.env,
    cwd: context.cwd,
    command: 'proxy',
    configPath: options.config ?? null,
  });
  const password = context.env['UNDERSTUDY_ROUTER_PASSWORD'];
  if (!password) {
    const why = 'UNDERSTUDY_ROUTER_PASSWORD is not set: the proxy needs the password of its own role';
    throw new UnderstudyError('bad-usage', { why, help: 'understudy proxy --help' });
  }
  const config = {
    source,
    router: { user: options.routerUser ?? ROUTER_ROLE, password, database: options.routerDatabase ?? 'postgres' },
    passwords: options.users === undefined ? null : await readUsersFile(resolve(context.cwd, options.users)),
    settings: { ...loadedSettings.settings, data: resolve(context.cwd, loadedSettings.settings.data) },
    listenFd: null,
    file: loadedSettings.configPath,
  };
  return { config, loadedSettings };
}
