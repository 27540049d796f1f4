// `understudy proxy`: runs a proxy for a multi-machine cluster, or for external PostgreSQL servers (servers that
// Understudy does not manage).

import { EXIT_CODES, type ExitCode, type Settings, UnderstudyError } from '@understudy/core/cluster';
import { choosePort } from '../../cluster-dir/ports.ts';
import { ROUTER_SETUP_SQL } from '../../machine/setup-sql.ts';
import { type ExternalProxyConfig, runProxyForExternalServers } from '../../node/external-proxy.ts';
import { runProxy } from '../../node/proxy-service.ts';
import { type ActivatedSocket, takeActivatedSocket } from '../../node/socket-activation.ts';
import { type ServiceSettings } from '../../settings/service.ts';
import type { CommandContext } from '../context/command-context.ts';
import {
  type ExternalServers,
  loadExternalProxyConfig,
  type ProxyCommandOptions,
  parseExternalServers,
} from '../options/external-proxy.ts';
import { createServiceContext, loadServiceConfig } from '../options/service.ts';

/**
 * Runs the proxy until it is stopped. With --servers or --patroni, the proxy routes to external servers. Otherwise it
 * reads its configuration file and finds the cluster's members in etcd.
 */
export async function run(context: CommandContext, options: ProxyCommandOptions): Promise<ExitCode> {
  if (options.setupSql) {
    context.terminal.out(ROUTER_SETUP_SQL);
    return EXIT_CODES.ok;
  }
  const servers = parseExternalServers(context, options);
  if (servers !== null) return await runForExternalServers(servers, context, options);
  const {
    config: _config,
    data: _data,
    url: _url,
    ca: _ca,
    json: _json,
    setupSql: _setup,
    ...externalOnlyOptions
  } = options;
  const unexpectedOption = Object.keys(externalOnlyOptions).find(
    key => externalOnlyOptions[key as keyof typeof externalOnlyOptions] !== undefined,
  );
  if (unexpectedOption !== undefined) {
    const why = `--${unexpectedOption.replaceAll(/[A-Z]/g, letter => `-${letter.toLowerCase()}`)} can only be used with --servers or --patroni; otherwise set it in the configuration file`;
    throw new UnderstudyError('bad-usage', { why, help: 'understudy proxy --help' });
  }
  const reloadSettings = (): Promise<ServiceSettings> => loadServiceConfig(context, options, 'proxy');
  const settings = await reloadSettings();
  const socket = takeActivatedSocket(process.env, process.pid);
  await runProxy(settings, { ...createServiceContext(context, settings, 'proxy'), socket }, reloadSettings);
  return EXIT_CODES.ok;
}

async function runForExternalServers(
  servers: ExternalServers,
  context: CommandContext,
  options: ProxyCommandOptions,
): Promise<ExitCode> {
  const { config, loadedSettings } = await loadExternalProxyConfig(context, options, servers);
  const socket = takeActivatedSocket(process.env, process.pid);
  const { host, port } = await chooseListenAddress(socket, config.settings, loadedSettings.sources.has('port'));
  const { httpHost, httpPort: wantedPort } = config.settings;
  const explicit = loadedSettings.sources.has('httpPort');
  const service = createServiceContext(context, { settings: config.settings, name: `${host}:${port}` }, 'proxy');
  for (const takenPorts = new Set([port]); ; ) {
    const httpPort = await choosePort(httpHost, { port: wantedPort, explicit, flag: '--http-port' }, takenPorts);
    const withAddress = (proxyConfig: ExternalProxyConfig): ExternalProxyConfig => ({
      ...proxyConfig,
      listenFd: socket?.fd ?? null,
      settings: { ...proxyConfig.settings, host, port, httpPort },
    });
    const reload = async (): Promise<ExternalProxyConfig> =>
      withAddress((await loadExternalProxyConfig(context, options, servers)).config);
    try {
      await runProxyForExternalServers(withAddress(config), service, reload);
      return EXIT_CODES.ok;
    } catch (error) {
      // Another proxy that starts at the same moment may have chosen the same port.
      if (!(error instanceof UnderstudyError && error.code === 'port-taken' && error.details['port'] === httpPort))
        throw error;
      takenPorts.add(httpPort);
    }
  }
}

/**
 * Returns the address to listen on. A socket passed by systemd determines the address. Throws `port-taken`,
 * `no-free-port` or `bad-option`.
 */
async function chooseListenAddress(
  socket: ActivatedSocket | null,
  { host, port }: Pick<Settings, 'host' | 'port'>,
  explicit: boolean,
): Promise<{ readonly host: string; readonly port: number }> {
  if (socket !== null) return socket;
  return { host, port: await choosePort(host, { port, explicit, flag: '--port' }, new Set()) };
}
