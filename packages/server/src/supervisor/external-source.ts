// Connects a proxy to PostgreSQL servers that Understudy does not manage (`proxy --servers` or `--patroni`). The proxy
// finds the primary and the replicas by querying the servers. It stores no state and changes nothing on them.

import { type Address, parseAddress } from '@understudy/core/routing';
import { sleep } from '@understudy/os';
import type { ProxyOptions, VerifierSource } from '@understudy/proxy/options';
import { createPolledTopology, fetchPatroniMembers, type ServerDiscoveryConfig } from '@understudy/router';
import type { SourcedSettings } from '../settings/load.ts';
import { logReads } from './proxy-monitor.ts';
import { buildProxyOptions, type ServerAccess } from './proxy-options.ts';
import type { RouterService } from './router-service.ts';
import type { ProxyContext, ProxySource } from './run-proxy.ts';
import { checkExternalServer, chooseConnectionLimit, decideProxyReadiness } from './server-check.ts';
import { describeFindings, type Findings } from './server-findings.ts';

const RETRY_MS = 500;
const LIMIT_INTERVAL_MS = 3_000;

/** The configuration of a proxy for external servers. */
interface ExternalProxyConfig extends SourcedSettings, ExternalCredentials {
  /** How the servers are found: from a list of addresses, or through Patroni. */
  readonly source: ServerDiscoveryConfig;
}

export interface ExternalCredentials {
  readonly router: ProxyOptions['router'];
  readonly serverTls: ProxyOptions['serverTls'];
  /**
   * The roles that may log in, with their passwords. If null, clients are authenticated against the roles defined on
   * the servers.
   */
  readonly passwords: Readonly<Record<string, string>> | null;
}

/** The results of the startup checks. */
interface StartupDecisions {
  readonly secrets: Findings['secrets'];
  connectionLimit: number;
}

/**
 * Resolves to null if the proxy is stopped while it waits for a server. If the servers are unsuitable, throws
 * `router-refused`, `server-unusable`, `no-user-secrets`, `different-clusters` or `server-too-old`.
 */
export async function openExternalSource(
  config: ExternalProxyConfig,
  readCredentials: () => Promise<ExternalCredentials>,
  { stopSignal, info, log }: ProxyContext,
): Promise<ProxySource | null> {
  const decisions = await waitForServers(config, stopSignal, info);
  if (decisions === null) return null;
  const servers = await discoverServerAddresses(config.source);
  return {
    topology: config.source,
    serverHosts: typeof servers === 'string' ? [] : servers.map(({ host }) => host),
    logDirectory: null,
    access: toAccess(config, decisions),
    getDefaultConnectionLimit: () => decisions.connectionLimit,
    readAccess: async () => {
      const next = await readCredentials();
      if (next.router.password === '' && config.router.password !== '')
        throw new Error(`The password file no longer has a password for ${next.router.user}.`);
      return toAccess(next, decisions);
    },
    onEvent: ({ kind, message }) => (kind === 'router-warning' ? log.warn(message) : info(message)),
    async run(router, ended) {
      await Promise.all([logReads(router.process, log, ended), followLimit(router, decisions, ended)]);
    },
  };
}

/** Derives the connection limit again after each restart or replacement of the primary, and when replicas change. */
async function followLimit(router: RouterService, decisions: StartupDecisions, ended: AbortSignal): Promise<void> {
  for (let checked = ''; !ended.aborted; await sleep(LIMIT_INTERVAL_MS, ended)) {
    const { term, primary, servers = [] } = router.process.externalCluster ?? {};
    const addresses = servers.flatMap(each => (each.id === primary || each.servesReads ? each.addresses : []));
    if (!primary || checked === `${term} ${addresses}`) continue;
    const options = buildProxyOptions(router.config.settings, null, router.config.access);
    const checks = await Promise.all(addresses.map(each => checkExternalServer(parseAddress(each), options)));
    if (!checks.every(check => check.kind === 'connected')) continue;
    decisions.connectionLimit = chooseConnectionLimit(checks, decisions.secrets === 'own-role');
    checked = `${term} ${addresses}`;
  }
}

function toAccess({ router, serverTls, passwords }: ExternalCredentials, decisions: StartupDecisions): ServerAccess {
  const secrets: VerifierSource =
    decisions.secrets === 'users' || decisions.secrets === 'own-role'
      ? { kind: 'users', passwords: passwords ?? { [router.user]: router.password } }
      : { kind: decisions.secrets };
  return { router, serverTls, secrets };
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
  const options = buildProxyOptions(config.settings, null, { router: config.router, serverTls: config.serverTls });
  let lastMessage = '';
  while (!stop.aborted) {
    const addresses = await discoverServerAddresses(config.source);
    if (typeof addresses !== 'string') {
      const checks = await Promise.all(addresses.map(address => checkExternalServer(address, options)));
      const result = decideProxyReadiness(checks, config.router, config.passwords !== null);
      if (result.kind === 'ready') {
        const { secrets } = result;
        const servers = checks.filter(check => check.kind === 'connected');
        const decisions = { secrets, connectionLimit: chooseConnectionLimit(servers, secrets === 'own-role') };
        const topology = createPolledTopology(options, { kind: 'addresses', addresses });
        await topology.start();
        const findings = { servers, secrets, cluster: topology.describeServers() };
        topology.stop();
        const maxServerConnections = config.sources.has('proxy.maxServerConnections')
          ? options.maxServerConnections
          : decisions.connectionLimit;
        for (const line of describeFindings({ ...findings, options: { ...options, maxServerConnections } })) info(line);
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
    : await fetchPatroniMembers(discovery).catch((error: Error) => error.message);
}
