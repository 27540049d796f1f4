// `understudy proxy`: the router service as a program of its own, with an HTTP API.

import { once } from 'node:events';
import { type Settings, toTimerMs, UnderstudyError } from '@understudy/core/cluster';
import { formatAddress } from '@understudy/core/routing';
import { ActivityService } from '@understudy/proxy/activity';
import { createProxyApi, type ProxyFacade } from '../api/proxy-api.ts';
import type { ApiServer } from '../api/serve.ts';
import { clusterPaths } from '../cluster-dir/paths.ts';
import { choosePort } from '../cluster-dir/ports.ts';
import { describeUnappliedSettings } from '../settings/changes.ts';
import type { SourcedSettings } from '../settings/load.ts';
import { withClusterTimings } from '../settings/policy.ts';
import { reloadOnSignalOrFileChange } from '../settings/reloads.ts';
import type { TlsFiles } from '../settings/service.ts';
import { createExternalSources } from './activity-sources.ts';
import { serveServiceApi } from './api-certificate.ts';
import { dashboardDirectory } from './dashboard-directory.ts';
import { resolveListenAddress, toConnectable } from './listen-address.ts';
import type { ServiceContext } from './member-service.ts';
import { STARTING_ROUTER_STATUS } from './processes/proxy-process.ts';
import { logAlarms } from './proxy-monitor.ts';
import { RouterService, type RouterSource } from './router-service.ts';
import { type ActivatedSocket, withActivatedSocketAddress } from './socket-activation.ts';

export interface ProxyConfig extends SourcedSettings {
  /** The name of a cluster's proxy, or null for a proxy in front of external servers. */
  readonly name: string | null;
  readSettings(): Promise<SourcedSettings>;
  readonly configPath: string | null;
  readonly token: string;
  readonly machineTls: TlsFiles | null;
  /** The socket from systemd's socket activation, or null if the proxy binds its own port. */
  readonly socket: ActivatedSocket | null;
}

export interface ProxyContext extends ServiceContext {
  readonly apiUrl: string;
  /** Adds a step to the end of the run. The steps run in reverse order, after the router has stopped. */
  defer(cleanup: () => unknown): void;
}

export interface ProxySource extends RouterSource {
  /** Does the source's periodic work until `ended`, which comes after the drain. A rejection stops the proxy. */
  run(router: RouterService, ended: AbortSignal): Promise<void>;
}

/**
 * Runs a proxy until it is stopped. `openSource` waits for the servers, and resolves to null if the proxy is stopped
 * first. Throws UnderstudyError.
 */
export async function runProxy(
  config: ProxyConfig,
  context: ServiceContext,
  openSource: (context: ProxyContext) => Promise<ProxySource | null>,
): Promise<void> {
  const { name, socket, token } = config;
  const { stopSignal, info } = context;
  const settings = withActivatedSocketAddress(config.settings, socket);
  const cleanups: (() => unknown)[] = [];
  const defer = (cleanup: () => unknown): void => void cleanups.unshift(cleanup);
  let router: RouterService | null = null;
  const facade: ProxyFacade = {
    token,
    cluster: name === null ? null : settings.cluster,
    status: () => router?.process.status() ?? STARTING_ROUTER_STATUS,
    address: () => (stopSignal.aborted ? null : formatAddress(settings)),
    servers: () => router?.process.externalCluster ?? null,
    settings: () => (router === null ? {} : { proxy: router.report }),
    settingsWarning: () => describeUnappliedSettings(facade.settings()),
    url: () => router && formatUrl(settings, router),
    activity: new ActivityService(
      createExternalSources(() => {
        if (router === null) throw new UnderstudyError('bad-request', { why: 'the proxy still waits for its servers' });
        return router.process;
      }),
    ),
  };
  try {
    // The API comes first, so that a liveness probe passes while the proxy waits for its servers.
    const apiUrl = await startApi(
      facade,
      { ...config, settings },
      { ...context, defer },
      () => router?.config.settings ?? settings,
    );
    const hint = name === null ? ` For the status: understudy status --url ${apiUrl}` : '';
    info(`Health checks and metrics are at ${apiUrl}.${hint}`);
    const source = await openSource({ ...context, apiUrl, defer });
    if (source === null) return;
    const blocked = new AbortController();
    const whenBlocked = once(blocked.signal, 'abort');
    const started = (router = await RouterService.start({
      source,
      name,
      started: withClusterTimings({ ...config, settings }, source.store?.current.state),
      readSettings: async () => {
        const next = await config.readSettings();
        return { ...next, settings: withActivatedSocketAddress(next.settings, socket) };
      },
      actual: { httpPort: new URL(apiUrl).port },
      host: await chooseHost(config, settings.host),
      port: settings.port,
      tlsDirectory: clusterPaths(settings.data).tls,
      listenFd: socket?.fd ?? null,
      onObstacle: why => why !== null && blocked.abort(new UnderstudyError('child-cannot-restart', { why })),
    }));
    const ended = new AbortController();
    defer(() => ended.abort());
    defer(() => started.stop(toTimerMs(started.config.settings.proxy.drainTimeoutMs)));
    reloadOnSignalOrFileChange(config.configPath, stopSignal, cause => void started.reload(cause));
    await started.process.listening;
    const where =
      name === null
        ? `The proxy listens on ${formatAddress(settings)}`
        : `Proxy ${name} listens on port ${settings.port}`;
    info(`${where}${socket === null ? '' : ', which systemd holds open'}.`);
    void logAlarms(started.process, context.log, ended.signal);
    await Promise.race([
      source.run(started, ended.signal),
      whenBlocked,
      stopSignal.aborted || once(stopSignal, 'abort'),
    ]);
    blocked.signal.throwIfAborted();
    info('Stopping…');
  } finally {
    for (const cleanup of cleanups) await cleanup();
  }
}

/** In a cluster, a host is the name by which other machines reach this one. */
const chooseHost = async ({ name }: ProxyConfig, host: string): Promise<string> =>
  name === null ? host : await resolveListenAddress(host);

/** Resolves to the API's URL. */
async function startApi(
  facade: ProxyFacade,
  config: ProxyConfig,
  { version, log, defer }: Omit<ProxyContext, 'apiUrl'>,
  getSettings: () => Settings,
): Promise<string> {
  const { settings, sources, machineTls } = config;
  const app = createProxyApi(facade, {
    host: settings.httpHost,
    reads: settings.httpReads,
    version,
    dashboardDirectory: dashboardDirectory(),
  });
  const host = await chooseHost(config, settings.httpHost);
  const warn = (message: string): void => log.warn(message);
  const options = { host, getSettings, machineTls, directory: settings.data, tokenSource: facade, warn };
  const request = { port: settings.httpPort, explicit: sources.has('httpPort'), flag: '--http-port' };
  const listen = async (takenPorts: Set<number>): Promise<ApiServer> => {
    const port = await choosePort(host, request, takenPorts);
    // Another proxy that starts at the same moment may have chosen the same port.
    return await serveServiceApi(app, { ...options, port }).catch((error: unknown) =>
      error instanceof UnderstudyError && error.code === 'port-taken'
        ? listen(takenPorts.add(port))
        : Promise.reject(error),
    );
  };
  const api = await listen(new Set([settings.port]));
  defer(() => api.close());
  return `${settings.httpTls === 'machine' ? 'https' : 'http'}://${toConnectable({ host: settings.httpHost, port: api.port })}`;
}

/** The URL is for the router's own role, unless the users file leaves that out. */
function formatUrl(settings: Settings, { config: { access, tls } }: RouterService): string {
  const { router, secrets } = access;
  const passwords = secrets?.kind === 'users' ? secrets.passwords : {};
  const other = Object.hasOwn(passwords, router.user) ? undefined : Object.entries(passwords)[0];
  const login = (other ?? [router.user, router.password]).map(encodeURIComponent).join(':');
  // The certificate need not name the loopback address.
  const query = tls === null ? '' : '?sslmode=no-verify';
  return `postgresql://${login}@${toConnectable(settings)}/${encodeURIComponent(router.database)}${query}`;
}
