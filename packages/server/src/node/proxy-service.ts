// The long-running service behind `understudy proxy` for a multi-machine cluster. It supervises the proxy process and
// publishes the router's status through etcd.

import { FEATURES, requireFeatures, type UnsavedEvent } from '@understudy/core/cluster';
import { parseAddress } from '@understudy/core/routing';
import { ensureIgnoredByGit, sleep } from '@understudy/os';
import type { BackendTlsCredentials } from '@understudy/router';
import { ensureTraversableDirectory } from '../cluster-dir/directory.ts';
import { lockDirectory } from '../cluster-dir/lock.ts';
import { type ClusterPaths, clusterPaths } from '../cluster-dir/paths.ts';
import { type ProxySecrets, readProxySecretGenerations } from '../cluster-dir/secrets.ts';
import { mirrorRouterViewToDisk, readRouterView } from '../cluster-dir/state-copy.ts';
import { loadRouterTls } from '../cluster-dir/tls.ts';
import { watchFiles } from '../cluster-dir/watch-files.ts';
import { etcdOptionsWithCurrentCertificates, watchEtcdCertificate } from '../provision/etcd-certificate.ts';
import { formatStoreWaitMessage, openStoreWithRetry } from '../provision/open-store.ts';
import { type ReloadCause, reloadOnSignalOrFileChange } from '../settings/reloads.ts';
import { readTlsFiles, type ServiceSettings } from '../settings/service.ts';
import { EtcdStore } from '../store/etcd/store.ts';
import { keepCertificateRenewed } from './certificate-renewal.ts';
import { findReachableHost, resolveListenAddress } from './listen-address.ts';
import { MachineSecrets } from './machine-secrets.ts';
import type { ServiceContext } from './member-service.ts';
import { ProxyProcess } from './processes/proxy-process.ts';
import { buildProxyOptions } from './proxy-options.ts';
import { serveRouterClients } from './router-clients.ts';
import { ROUTERS_TOPIC, RouterRegistry, type RouterReport } from './router-registry.ts';
import { RouterSettingsReloader } from './router-reloader.ts';
import { type ActivatedSocket, withActivatedSocketAddress } from './socket-activation.ts';
import { withWorkerCount } from './worker-count.ts';

/**
 * How often the router publishes its report. Each response from the store also confirms that the router's copy of the
 * cluster state is current.
 */
const REPORT_INTERVAL_MS = 250;

export interface ProxyServiceContext extends ServiceContext {
  /** The socket from systemd socket activation, or null if the proxy binds its own port. */
  readonly socket: ActivatedSocket | null;
}

/** Runs one proxy until it is stopped. Any number of proxies may run. Throws UnderstudyError. */
export async function runProxy(
  config: ServiceSettings,
  context: ProxyServiceContext,
  readConfig: () => Promise<ServiceSettings>,
): Promise<void> {
  const paths = clusterPaths(config.settings.data);
  // Fail on unreadable secrets before creating directories or waiting for the store.
  await readProxySecretGenerations(config.secretsPath);
  for (const folder of [paths.root, paths.run, paths.log]) await ensureTraversableDirectory(folder);
  await ensureIgnoredByGit(paths.root);
  await keepCertificateRenewed(config.machineTls, context);
  const lock = await lockDirectory(paths.lock);
  try {
    // The router uses a saved view only after etcd or a commit on the primary has confirmed it.
    const saved = readRouterView(paths, config.etcd.prefix);
    const store = saved
      ? await EtcdStore.resume(await etcdOptionsWithCurrentCertificates(config), saved.state, saved.reports)
      : await openStoreWithRetry(
          config,
          { kind: 'wait', reason: 'there is no cluster in it yet' },
          context.stopSignal,
          reason => context.info(formatStoreWaitMessage(config, reason)),
        );
    if (!store) return;
    const stopWatching = watchEtcdCertificate(store, config, message => context.log.warn(message));
    const stopMirroring = mirrorRouterViewToDisk(paths, config.etcd.prefix, store, context.log);
    try {
      await superviseProxy(
        config,
        context,
        store,
        await MachineSecrets.open(config.secretsPath, store, readProxySecretGenerations),
        paths,
        readConfig,
      );
    } finally {
      stopMirroring();
      stopWatching();
      await store.close();
    }
  } finally {
    await lock.release();
  }
}

async function superviseProxy(
  { name, configPath, settings: configuredSettings, viewTtlMs, machineTls, advertiseHost, etcd }: ServiceSettings,
  { stopSignal, info, log, socket, version }: ProxyServiceContext,
  store: EtcdStore,
  secrets: MachineSecrets<ProxySecrets>,
  paths: ClusterPaths,
  readConfig: () => Promise<ServiceSettings>,
): Promise<void> {
  const settings = withActivatedSocketAddress(configuredSettings, socket);
  const software = { version, features: FEATURES };
  const requireKnownFeatures = (): void =>
    requireFeatures(store.current.state.requiredFeatures ?? [], [[name, software]]);
  requireKnownFeatures();
  const ownHost = findReachableHost(settings.host);
  const tls = await loadRouterTls(settings, paths.tls, Date.now());
  const serverTls = async (): Promise<BackendTlsCredentials | null> =>
    machineTls ? await readTlsFiles(machineTls) : null;
  const certificates = { tls, serverTls: await serverTls() };
  const routerPassword = secrets.current.router;
  let drainedSwitchoverId: string | null = null;
  const onEvent = (event: UnsavedEvent): void => {
    log.event(event);
    store.broadcast(name, event);
  };
  const options = buildProxyOptions(settings, settings.port, routerPassword, tls, certificates.serverTls);
  const serverHosts = [
    ...Object.values(store.current.state.members).map(({ host }) => host),
    ...etcd.endpoints.map(endpoint => parseAddress(endpoint).host),
  ];
  const proxy = new ProxyProcess({
    proxy: { ...(await withWorkerCount(options, serverHosts)), host: await resolveListenAddress(settings.host) },
    failover: settings.failover,
    membersDirectory: null,
    viewTtlMs,
    listenFd: socket?.fd ?? null,
    store,
    logDirectory: paths.log,
    onEvent,
    onDrained: switchoverId => {
      drainedSwitchoverId = switchoverId;
      void publishReport();
    },
  });
  let lastProblem: string | null = null;
  const publishReport = async (): Promise<void> => {
    const report: RouterReport = {
      host: advertiseHost ?? ownHost,
      ...(advertiseHost !== null && { ownHost }),
      software,
      port: settings.port,
      drained: drainedSwitchoverId,
      status: proxy.status(),
      secretsGeneration: secrets.newestGeneration,
    };
    await store.publishTopicMessage(ROUTERS_TOPIC, name, report).then(
      () => {
        lastProblem = null;
      },
      (error: Error) => {
        if (store.contact.problem !== lastProblem)
          log.warn(
            `Proxy ${name} serves only while the last known primary commits, because etcd fails: ${error.message}`,
          );
        lastProblem = store.contact.problem;
      },
    );
    if (Number.isFinite(store.syncedAtMs)) proxy.confirmClusterStateCurrent(performance.now() - store.syncedAtMs);
  };
  const routerReloader = new RouterSettingsReloader({
    settings,
    port: settings.port,
    routerPassword,
    tlsDirectory: paths.tls,
    serverTls,
    onEvent,
  });
  const reload = (cause: ReloadCause): Promise<void> =>
    routerReloader.reload(proxy, async () => withActivatedSocketAddress((await readConfig()).settings, socket), cause);
  reloadOnSignalOrFileChange(configPath, stopSignal, cause => void reload(cause));
  const stopWatchingCertificates = watchFiles(certificates, {
    read: () => routerReloader.readCertificates(),
    apply: () => reload('signal'),
    warn: reason => log.warn(`The router keeps its previous certificates: ${reason}`),
  });
  const stopWatching = secrets.watch(log, () =>
    proxy.setPasswords(
      secrets.current.router,
      secrets.otherGenerations.map(({ router }) => router),
    ),
  );
  const stopServingClients = serveRouterClients(store, name, request => proxy.askClients(request));
  const routers = new RouterRegistry();
  const stopWatchingPeers = store.watchTopicMessages(message => {
    if (message.topic !== ROUTERS_TOPIC) return;
    routers.onTopicMessage(message);
    proxy.setPeers(routers.listPeers(name));
  });
  try {
    await proxy.listening;
    info(`Proxy ${name} listens on port ${settings.port}${socket === null ? '' : ', which systemd holds open'}.`);
    while (!stopSignal.aborted) {
      await publishReport();
      // A feature may have come into use while this proxy could not report.
      requireKnownFeatures();
      await sleep(REPORT_INTERVAL_MS, stopSignal);
    }
    info('Stopping…');
  } finally {
    stopWatchingCertificates();
    stopWatching();
    // Keep publishing the report while clients drain, because each report also confirms the router's copy of the
    // cluster state. If that copy expired, the clients could not finish their work.
    const reportTimer = setInterval(() => void publishReport(), REPORT_INTERVAL_MS);
    await proxy.stop(settings.proxy.drainTimeoutMs).finally(() => clearInterval(reportTimer));
    stopServingClients();
    stopWatchingPeers();
  }
}
