// Connects a proxy to a cluster on several machines: the topology comes from etcd, and the router's report goes there.

import { FEATURES, requireFeatures, toFailoverConfig } from '@understudy/core/cluster';
import { parseAddress } from '@understudy/core/routing';
import { ensureIgnoredByGit, sleep, succeeds } from '@understudy/os';
import { EtcdStore } from '@understudy/store/etcd';
import { ensureTraversableDirectory } from '../cluster-dir/directory.ts';
import { lockDirectory } from '../cluster-dir/lock.ts';
import { clusterPaths } from '../cluster-dir/paths.ts';
import { readProxySecretGenerations } from '../cluster-dir/secrets.ts';
import { mirrorRouterViewToDisk, readRouterView } from '../cluster-dir/state-copy.ts';
import { etcdOptionsWithCurrentCertificates, watchEtcdCertificate } from '../provision/etcd-certificate.ts';
import { describeEtcdExposure } from '../provision/etcd-exposure.ts';
import { formatStoreWaitMessage, openStoreWithRetry } from '../provision/open-store.ts';
import { withClusterTimings } from '../settings/policy.ts';
import { getEtcdAttemptTimeoutMs, readTlsFiles, type ServiceSettings } from '../settings/service.ts';
import { findReachableHost } from './listen-address.ts';
import { MachineSecrets } from './machine-secrets.ts';
import { buildClusterAccess } from './proxy-options.ts';
import { HEARTBEATS_TOPIC, isReportDue, ROUTERS_TOPIC, RouterRegistry, type RouterReport } from './router-registry.ts';
import type { RouterService } from './router-service.ts';
import type { ProxyContext, ProxySource } from './run-proxy.ts';

/** How often the router publishes its report or heartbeat. */
const REPORT_INTERVAL_MS = 250;
/** How often the router's view is confirmed within its lifetime, and how many confirmations may be in flight. */
const CONFIRMATIONS_PER_TTL = 4;

/** Resolves to null if the proxy is stopped while it waits for etcd. Throws UnderstudyError. */
export async function openClusterSource(config: ServiceSettings, context: ProxyContext): Promise<ProxySource | null> {
  const { name, machineTls, etcd } = config;
  const { log, defer, version, stopSignal } = context;
  const store = await openStore(config, context);
  if (store === null) return null;
  const { settings } = withClusterTimings(config, store.current.state);
  const { advertiseHost } = settings;
  const failover = toFailoverConfig(settings.failover);
  // Elections wait only for views with the lifetime that follows from the lease.
  const viewTtlMs = Math.min(settings.viewTtlMs ?? Number.POSITIVE_INFINITY, failover.viewLifetimeMs);
  store.useAttemptTimeout(getEtcdAttemptTimeoutMs(settings));
  const secrets = await MachineSecrets.open(config.secretsPath, store, readProxySecretGenerations);
  const software = { version, features: FEATURES };
  const requireKnownFeatures = (): void =>
    requireFeatures(store.current.state.requiredFeatures ?? [], [[name, software]]);
  requireKnownFeatures();
  const ownHost = findReachableHost(settings.host);
  const etcdExposure = describeEtcdExposure(config);
  let router: RouterService | null = null;
  let drained: string | null = null;
  let lastProblem: string | null = null;
  /** The report in etcd. Null if a write has failed, or the lease has expired. */
  let stored: RouterReport | null = null;
  let storedAtMs = 0;

  const publishReport = async (): Promise<void> => {
    if (router === null) return;
    const report: RouterReport = {
      host: advertiseHost ?? ownHost,
      ...(advertiseHost !== null && { ownHost }),
      ...(etcdExposure !== null && { etcdExposure }),
      software,
      port: settings.port,
      drained,
      isStopping: stopSignal.aborted,
      status: router.process.status(),
      settings: router.report,
      secretsGeneration: secrets.newestGeneration,
    };
    try {
      const { clients, reads, writes, held } = report.status;
      if (isReportDue(report, stored, performance.now() - storedAtMs)) {
        [stored, storedAtMs] = [report, performance.now()];
        await store.publishTopicMessage(ROUTERS_TOPIC, name, report);
      } else await store.publishTopicMessage(HEARTBEATS_TOPIC, name, { clients, reads, writes, held });
      lastProblem = null;
    } catch (error) {
      stored = null;
      const { message } = error as Error;
      if (store.contact.problem !== lastProblem && !stopSignal.aborted)
        log.warn(`Proxy ${name} serves only while the last known primary commits, because etcd fails: ${message}`);
      lastProblem = store.contact.problem;
    }
  };
  // Without clients, a stop may be over before the next report.
  defer(() => lastProblem === null && publishReport());

  const run = async (started: RouterService, ended: AbortSignal): Promise<void> => {
    router = started;
    const routers = new RouterRegistry();
    const stopWatchers = [
      startConfirmingView(store, started, viewTtlMs),
      secrets.watch(log, () => void started.reload('file')),
      store.watchTopicMessages(message => {
        if (message.topic !== ROUTERS_TOPIC) return;
        if (message.from === name && message.content === null) stored = null;
        routers.onTopicMessage(message);
        routers.forgetStopped();
        started.process.setPeers(routers.listPeers(name));
      }),
    ];
    for (const stopWatcher of stopWatchers) ended.addEventListener('abort', stopWatcher);
    while (!ended.aborted) {
      await publishReport();
      // A feature may have come into use while this proxy could not report.
      requireKnownFeatures();
      await sleep(REPORT_INTERVAL_MS, ended);
    }
  };

  return {
    store,
    topology: {
      kind: 'store',
      store,
      failover,
      viewTtlMs,
      membersDirectory: null,
    },
    serverHosts: [...Object.values(store.current.state.members), ...etcd.endpoints.map(url => parseAddress(url))].map(
      ({ host }) => host,
    ),
    logDirectory: clusterPaths(settings.data).log,
    readAccess: async () =>
      buildClusterAccess(
        [secrets.current, ...secrets.otherGenerations],
        machineTls && (await readTlsFiles(machineTls)),
      ),
    onEvent: event => {
      log.event(event);
      store.broadcast(name, event);
    },
    onDrained: switchoverId => {
      drained = switchoverId;
      void publishReport();
    },
    run,
  };
}

/**
 * Tells the router whenever its copy of the state has proved current. A read does that, because it waits for no disk
 * and no single etcd node. Returns a function that ends the confirmations.
 */
function startConfirmingView(store: EtcdStore, router: RouterService, ttlMs: number): () => void {
  let inFlight = 0;
  const confirm = async (): Promise<void> => {
    if (inFlight === CONFIRMATIONS_PER_TTL) return;
    inFlight += 1;
    const sentAtMs = performance.now();
    if (await succeeds(store.catchUp())) router.process.confirmClusterStateCurrent(performance.now() - sentAtMs);
    inFlight -= 1;
  };
  void confirm();
  const timer = setInterval(() => void confirm(), ttlMs / CONFIRMATIONS_PER_TTL);
  return () => clearInterval(timer);
}

async function openStore(config: ServiceSettings, context: ProxyContext): Promise<EtcdStore | null> {
  const { log, defer, stopSignal, info } = context;
  const paths = clusterPaths(config.settings.data);
  // Fail on unreadable secrets before creating directories or waiting for the store.
  await readProxySecretGenerations(config.secretsPath);
  for (const folder of [paths.root, paths.run, paths.log]) await ensureTraversableDirectory(folder);
  await ensureIgnoredByGit(paths.root);
  const lock = await lockDirectory(paths.lock);
  defer(() => lock.release());
  // The router uses a saved view only after etcd or a commit on the primary has confirmed it.
  const saved = readRouterView(paths, config.etcd.prefix);
  const store = saved
    ? await EtcdStore.resume(await etcdOptionsWithCurrentCertificates(config), saved.state, saved.reports)
    : await openStoreWithRetry(config, { kind: 'wait', reason: 'there is no cluster in it yet' }, stopSignal, reason =>
        info(formatStoreWaitMessage(config, reason)),
      );
  if (!store) return null;
  defer(() => store.close());
  defer(watchEtcdCertificate(store, config, message => log.warn(message)));
  defer(mirrorRouterViewToDisk(paths, config.etcd.prefix, store, log));
  return store;
}
