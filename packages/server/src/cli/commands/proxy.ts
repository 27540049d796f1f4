// `understudy proxy`: runs a proxy for a multi-machine cluster, or for external PostgreSQL servers (servers that
// Understudy does not manage).

import { randomBytes } from 'node:crypto';
import { EXIT_CODES, type ExitCode, type Settings, UnderstudyError } from '@understudy/core/cluster';
import { clusterPaths } from '../../cluster-dir/paths.ts';
import { choosePort } from '../../cluster-dir/ports.ts';
import { registerProxy } from '../../cluster-dir/running-proxies.ts';
import { readRouterView } from '../../cluster-dir/state-copy.ts';
import { ROUTER_SETUP_SQL } from '../../machine/setup-sql.ts';
import { requireSecureEtcdOrCluster } from '../../provision/etcd-exposure.ts';
import { keepCertificateRenewed } from '../../supervisor/certificate-renewal.ts';
import { openClusterSource } from '../../supervisor/cluster-source.ts';
import { openExternalSource } from '../../supervisor/external-source.ts';
import { runProxy } from '../../supervisor/run-proxy.ts';
import {
  type ActivatedSocket,
  takeActivatedSocket,
  withActivatedSocketAddress,
} from '../../supervisor/socket-activation.ts';
import type { CommandContext } from '../context/command-context.ts';
import {
  type ExternalServers,
  loadExternalCredentials,
  loadExternalProxySettings,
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
  const config = await loadServiceConfig(context, options, 'proxy');
  const socket = takeActivatedSocket(process.env, process.pid);
  const service = createServiceContext(context, config, 'proxy');
  await keepCertificateRenewed(config.machineTls, service);
  await requireSecureEtcdOrCluster(
    config,
    readRouterView(clusterPaths(config.settings.data), config.etcd.prefix) !== null,
  );
  const proxy = {
    ...config,
    readSettings: () => loadServiceConfig(context, options, 'proxy'),
    token: chooseToken(context),
    socket,
  };
  const settings = withActivatedSocketAddress(config.settings, socket);
  await runProxy(proxy, service, proxyContext => openClusterSource({ ...config, settings }, proxyContext));
  return EXIT_CODES.ok;
}

const chooseToken = ({ env }: CommandContext): string => env['UNDERSTUDY_TOKEN'] || randomBytes(32).toString('hex');

async function runForExternalServers(
  servers: ExternalServers,
  context: CommandContext,
  options: ProxyCommandOptions,
): Promise<ExitCode> {
  const loadedSettings = await loadExternalProxySettings(context, options);
  const readCredentials = () => loadExternalCredentials(context, options, servers);
  const config = { ...loadedSettings, ...(await readCredentials()), source: servers.source };
  const socket = takeActivatedSocket(process.env, process.pid);
  const { host, port } = await chooseListenAddress(socket, config.settings, loadedSettings.sources.has('port'));
  const service = createServiceContext(context, { ...config, name: `${host}:${port}` }, 'proxy');
  const proxy = {
    name: null,
    settings: { ...config.settings, port },
    sources: loadedSettings.sources,
    readSettings: async () => {
      const next = await loadExternalProxySettings(context, options);
      const { settings } = next;
      return {
        ...next,
        settings: settings.port === config.settings.port ? { ...settings, port } : settings,
      };
    },
    configPath: loadedSettings.configPath,
    token: chooseToken(context),
    machineTls: null,
    socket,
  };
  await runProxy(proxy, service, async proxyContext => {
    await registerProxy({ pid: process.pid, cwd: context.cwd, url: proxyContext.apiUrl, token: proxy.token }).then(
      proxyContext.defer,
      (error: Error) => service.log.warn(`\`understudy status\` will need --url: ${error.message}`),
    );
    return await openExternalSource(config, readCredentials, proxyContext);
  });
  return EXIT_CODES.ok;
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
