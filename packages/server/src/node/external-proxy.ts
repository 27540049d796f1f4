// Runs a proxy for PostgreSQL servers that Understudy does not manage (`proxy --servers` or `--patroni`). This mode has
// no cluster state store and no child process. The proxy runs in the current process, and is controlled through a
// message channel.

import { MessageChannel } from 'node:worker_threads';
import { type Settings, UnderstudyError } from '@understudy/core/cluster';
import { type Address, formatAddress } from '@understudy/core/routing';
import { SerialQueue, sleep } from '@understudy/os';
import { type ClientTlsOptions } from '@understudy/proxy';
import type { ProxyOptions, VerifierSource } from '@understudy/proxy/options';
import { createPolledTopology, fetchPatroniMembers, type ServerDiscoveryConfig } from '@understudy/router';
import { clusterPaths } from '../cluster-dir/paths.ts';
import { loadRouterTls } from '../cluster-dir/tls.ts';
import type { MessageFromProxy, MessageToProxy, ProxyStartMessage } from '../proxy/messages.ts';
import { createMessagePortLink } from '../proxy/workers/port-link.ts';
import { startWorkers } from '../proxy/workers/start.ts';
import { reloadOnSignalOrFileChange } from '../settings/reloads.ts';
import { openChannel } from '../store/link.ts';
import { ExternalProxyMonitor } from './external-proxy-monitor.ts';
import type { ServiceContext } from './member-service.ts';
import { buildProxyOptions } from './proxy-options.ts';
import { checkExternalServer, chooseConnectionLimit, decideProxyReadiness } from './server-check.ts';
import { describeFindings, type Findings } from './server-findings.ts';
import { withWorkerCount } from './worker-count.ts';

const RETRY_MS = 500;
/**
 * How long to keep waiting for the proxy to stop after the drain timeout has expired. After that, this process exits,
 * which ends the proxy too.
 */
const STOP_TIMEOUT_MS = 5_000;

/** The configuration of a proxy for external servers. */
export interface ExternalProxyConfig {
  /** How the servers are found: from a list of addresses, or through Patroni. */
  readonly source: ServerDiscoveryConfig;
  readonly router: ProxyOptions['router'];
  readonly serverTls: ProxyOptions['serverTls'];
  /** True if the user has set `proxy.maxServerConnections`. Otherwise the servers' own limits may lower it. */
  readonly hasConnectionLimit: boolean;
  /** The token of the HTTP API, or null to generate one. */
  readonly token: string | null;
  readonly cwd: string;
  /**
   * The roles that may log in, with their passwords. If null, clients are authenticated against the roles defined on
   * the servers.
   */
  readonly passwords: Readonly<Record<string, string>> | null;
  /** Only the `routing`, `proxy` and `tls` settings and the listen addresses are used. */
  readonly settings: Settings;
  /** The descriptor of an already bound socket to listen on, or null to bind the port. */
  readonly listenFd: number | null;
  /** The configuration file, or null if there is none. */
  readonly file: string | null;
}

/**
 * Runs the proxy until it is stopped. The proxy discovers the primary and the replicas by querying the servers. The
 * proxy stores no state and changes nothing on the servers. If the servers are unsuitable, throws `router-refused`,
 * `server-unusable`, `no-user-secrets`, `different-clusters` or `server-too-old`.
 */
export async function runProxyForExternalServers(
  config: ExternalProxyConfig,
  context: ServiceContext,
  readConfig: () => Promise<ExternalProxyConfig>,
): Promise<void> {
  const tls = await loadTls(config);
  // The API comes first, so that a liveness probe passes while the proxy waits for its servers.
  const monitor = await ExternalProxyMonitor.start(config, tls !== null, context);
  try {
    const decisions = await waitForServers(config, context.stopSignal, context.info);
    if (decisions !== null) await serveClients(config, tls, decisions, monitor, context, readConfig);
  } finally {
    await monitor.stop();
  }
}

/** The results of the startup checks. A reload keeps them. */
interface StartupDecisions {
  readonly secrets: Findings['secrets'];
  readonly connectionLimit: number;
}

async function serveClients(
  config: ExternalProxyConfig,
  tls: ClientTlsOptions | null,
  decisions: StartupDecisions,
  monitor: ExternalProxyMonitor,
  { stopSignal, info }: ServiceContext,
  readConfig: () => Promise<ExternalProxyConfig>,
): Promise<void> {
  const servers = await discoverServerAddresses(config.source);
  const hosts = typeof servers === 'string' ? [] : servers.map(({ host }) => host);
  const options = await withWorkerCount(toProxyOptions(config, tls, decisions), hosts);
  const { port1, port2 } = new MessageChannel();
  const control = openChannel(createMessagePortLink(port1), 'control');
  const send = (message: MessageToProxy): void => control.send(message);
  const proxyExited = new Promise<void>((resolve, reject) => {
    control.onMessage(message => handleProxyMessage(message as MessageFromProxy, monitor, info, reject));
    const startMessage: ProxyStartMessage = {
      kind: 'begin-polling',
      options,
      listenFd: config.listenFd,
      source: config.source,
    };
    startWorkers(startMessage, createMessagePortLink(port2), code =>
      code === 0 ? resolve() : reject(new UnderstudyError('internal-error', { why: 'the proxy has ended' })),
    );
  });
  const reloads = new SerialQueue();
  reloadOnSignalOrFileChange(config.file, stopSignal, () => {
    void reloads
      .run(() => readUpdatedProxyOptions(readConfig, decisions))
      .then(
        options => send({ kind: 'reload', options }),
        (error: Error) => info(`The proxy keeps its current settings: ${error.message}`),
      );
  });
  const stopRequested = new Promise<void>(resolve =>
    stopSignal.addEventListener('abort', () => resolve(), { once: true }),
  );
  try {
    await Promise.race([proxyExited, stopRequested]);
    if (!stopSignal.aborted) return;
    info('Stopping…');
    monitor.onListening(null);
    const { drainTimeoutMs: drainMs } = config.settings.proxy;
    send({ kind: 'stop', drainMs });
    await Promise.race([
      proxyExited,
      new Promise<void>(resolve => setTimeout(resolve, drainMs + STOP_TIMEOUT_MS).unref()),
    ]);
  } finally {
    port1.close();
  }
}

function handleProxyMessage(
  message: MessageFromProxy,
  monitor: ExternalProxyMonitor,
  info: (message: string) => void,
  fail: (error: Error) => void,
): void {
  switch (message.kind) {
    case 'listening':
      monitor.onListening(message);
      return info(`The proxy listens on ${formatAddress(message)}.`);
    case 'stats':
      return monitor.onStats(message.stats);
    case 'event':
      return info(message.event.message);
    case 'reload-failed':
      return info(`The proxy keeps its current settings: ${message.message}`);
    case 'failed':
      return fail(new UnderstudyError('internal-error', { why: message.message }));
    case 'pong':
    case 'clients':
    case 'statements':
    case 'drained':
      return;
    default:
      message satisfies never;
  }
}

function toProxyOptions(
  { settings, router, serverTls, passwords, hasConnectionLimit }: ExternalProxyConfig,
  tls: ClientTlsOptions | null,
  decisions: StartupDecisions,
): ProxyOptions {
  const options = buildProxyOptions(settings, settings.port, router.password, tls, null);
  const secrets: VerifierSource =
    decisions.secrets === 'users' || decisions.secrets === 'own-role'
      ? { kind: 'users', passwords: passwords ?? { [router.user]: router.password } }
      : { kind: decisions.secrets };
  const maxServerConnections = hasConnectionLimit ? options.maxServerConnections : decisions.connectionLimit;
  return { ...options, router, serverTls, secrets, maxServerConnections };
}

function loadTls({ settings }: ExternalProxyConfig): Promise<ClientTlsOptions | null> {
  return loadRouterTls(settings, clusterPaths(settings.data).tls, Date.now());
}

async function readUpdatedProxyOptions(
  readConfig: () => Promise<ExternalProxyConfig>,
  decisions: StartupDecisions,
): Promise<ProxyOptions> {
  const config = await readConfig();
  return toProxyOptions(config, await loadTls(config), decisions);
}

/**
 * Checks the servers until one responds, reports the findings, and returns what follows from them. Returns null if
 * `stop` is aborted first.
 */
async function waitForServers(
  config: ExternalProxyConfig,
  stop: AbortSignal,
  info: (message: string) => void,
): Promise<StartupDecisions | null> {
  const ceiling = config.settings.proxy.maxServerConnections;
  const options = toProxyOptions(config, null, { secrets: 'function', connectionLimit: ceiling });
  let lastMessage = '';
  while (!stop.aborted) {
    const addresses = await discoverServerAddresses(config.source);
    if (typeof addresses !== 'string') {
      const checks = await Promise.all(addresses.map(address => checkExternalServer(address, options)));
      const result = decideProxyReadiness(checks, config.router, config.passwords !== null);
      if (result.kind === 'ready') {
        const { secrets } = result;
        const servers = checks.filter(check => check.kind === 'connected');
        const decisions = { secrets, connectionLimit: chooseConnectionLimit(servers, secrets === 'own-role', ceiling) };
        const topology = createPolledTopology(options, { kind: 'addresses', addresses });
        await topology.start();
        const findings = { servers, secrets, cluster: topology.describeServers() };
        topology.stop();
        for (const line of describeFindings({ ...findings, options: toProxyOptions(config, null, decisions) }))
          info(line);
        return decisions;
      }
      lastMessage = logIfChanged(`Waiting for a server (${result.reason})`, lastMessage, info);
    } else lastMessage = logIfChanged(`Waiting for Patroni (${addresses})`, lastMessage, info);
    await sleep(RETRY_MS, stop);
  }
  return null;
}

function logIfChanged(message: string, previousMessage: string, info: (message: string) => void): string {
  if (message !== previousMessage) info(message);
  return message;
}

/** Returns the servers' addresses, or an error message if Patroni cannot be queried. */
async function discoverServerAddresses(discovery: ServerDiscoveryConfig): Promise<readonly Address[] | string> {
  return discovery.kind === 'addresses'
    ? discovery.addresses
    : await fetchPatroniMembers(discovery.apis).catch((error: Error) => error.message);
}
