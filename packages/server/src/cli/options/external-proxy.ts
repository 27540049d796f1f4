// Parses the flags of `understudy proxy` for external servers, which are PostgreSQL servers that Understudy does not
// manage (--servers, --patroni).

import { resolve } from 'node:path';
import { UnderstudyError } from '@understudy/core/cluster';
import { formatAddress, parsePatroniApis } from '@understudy/core/routing';
import type { ServerDiscoveryConfig } from '@understudy/router';
import { type LoadedSettings, loadSettings, pickSettingFlags } from '../../settings/load.ts';
import { readUsersFile } from '../../settings/users-file.ts';
import type { ExternalCredentials } from '../../supervisor/external-source.ts';
import type { CommandContext } from '../context/command-context.ts';
import { parseServerList, resolveServerLogin, type ServerListEntry } from './server-list.ts';
import type { ServiceOptions } from './service.ts';

/** Flags of `understudy proxy`. The flags declared here apply only to external servers. */
export interface ProxyCommandOptions extends ServiceOptions {
  readonly servers?: string;
  readonly patroni?: string;
  readonly routerUser?: string;
  readonly routerDatabase?: string;
  readonly users?: string;
  readonly setupSql?: boolean;
}

/** The external servers, and the flag or variable that names them. */
export interface ExternalServers {
  readonly option: string;
  readonly source: ServerDiscoveryConfig;
  readonly entries: readonly ServerListEntry[];
}

/**
 * Returns the external servers named by the flags or the environment, or null if there are none. Throws `bad-option` or
 * `bad-usage`.
 */
export function parseExternalServers(
  { env, cwd }: CommandContext,
  options: ProxyCommandOptions,
): ExternalServers | null {
  const { servers, patroni, config } = options;
  if (servers !== undefined && patroni !== undefined)
    throw new UnderstudyError('bad-usage', {
      why: '--servers and --patroni cannot be used together',
      help: 'understudy proxy --help',
    });
  const option = patroni !== undefined ? '--patroni' : servers !== undefined ? '--servers' : 'UNDERSTUDY_SERVERS';
  // UNDERSTUDY_SERVERS is ignored if --config is given, because the configuration file may be for a cluster that
  // Understudy manages.
  const list = servers ?? (config === undefined ? env['UNDERSTUDY_SERVERS'] || undefined : undefined);
  try {
    if (patroni !== undefined) {
      // These are patronictl's variables.
      const [ca, cert, key] = [env['PATRONI_CTL_CACERT'], env['PATRONI_CTL_CERTFILE'], env['PATRONI_CTL_KEYFILE']].map(
        path => (path ? resolve(cwd, path) : undefined),
      );
      return {
        option,
        source: { kind: 'patroni', apis: parsePatroniApis(patroni), tlsFiles: { ca, cert, key } },
        entries: [],
      };
    }
    if (list === undefined) return null;
    const entries = parseServerList(list, env);
    const unique = new Map(entries.flatMap(({ addresses }) => addresses).map(each => [formatAddress(each), each]));
    return { option, source: { kind: 'addresses', addresses: [...unique.values()] }, entries };
  } catch (error) {
    throw toBadOption(option, error);
  }
}

const toBadOption = (option: string, cause: unknown): UnderstudyError =>
  new UnderstudyError('bad-option', { option, why: (cause as Error).message, command: 'proxy' }, { cause });

/** Loads the settings of a proxy for external servers. Throws `bad-option`, `bad-config` or `unknown-key`. */
export async function loadExternalProxySettings(
  { env, cwd }: CommandContext,
  options: ProxyCommandOptions,
): Promise<LoadedSettings> {
  const flags = pickSettingFlags(options);
  const loaded = await loadSettings({ flags, env, cwd, command: 'proxy', configPath: options.config ?? null });
  const [declared] = Object.entries(loaded.file?.declared ?? {}).find(([, value]) => value !== undefined) ?? [];
  if (declared !== undefined)
    throw new UnderstudyError('bad-config', {
      path: loaded.configPath!,
      why: `${declared} works only for a cluster that Understudy manages`,
    });
  return { ...loaded, settings: { ...loaded.settings, data: resolve(cwd, loaded.settings.data) } };
}

/** Reads the proxy's own login and its users file. Throws `bad-option` or `bad-config`. */
export async function loadExternalCredentials(
  context: CommandContext,
  options: ProxyCommandOptions,
  { option, entries }: ExternalServers,
): Promise<ExternalCredentials> {
  const login = await resolveServerLogin(entries, options, context).catch((error: unknown) => {
    throw toBadOption(option, error);
  });
  const passwords = options.users === undefined ? null : await readUsersFile(resolve(context.cwd, options.users));
  return { ...login, passwords };
}
