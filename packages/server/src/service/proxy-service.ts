// The long-running service behind `understudy proxy` for a multi-machine cluster. It supervises the proxy process and publishes the router's status through etcd.

import type { EventDraft } from '@understudy/core/cluster';
import { onReload } from '../settings/reloads.ts';
import { makeFolder } from '../supervisor/directory.ts';
import { lockDirectory } from '../supervisor/lock.ts';
import { type ClusterPaths, clusterPaths } from '../supervisor/paths.ts';
import { proxyOptions } from '../supervisor/proxy-options.ts';
import { ProxyProcess } from '../supervisor/proxy-process.ts';
import { RouterSettings } from '../supervisor/router-settings.ts';
import { readSecrets } from '../supervisor/secrets.ts';
import { tlsMaterial } from '../supervisor/tls.ts';
import type { ServerTls } from '@understudy/router/servers/server-tls';
import type { EtcdStore } from '../store/etcd/store.ts';
import type { ServiceContext } from './member-service.ts';
import { followEtcdCertificate } from './etcd-certificate.ts';
import { listenAddress } from './listen-address.ts';
import { MachineSecrets } from './machine-secrets.ts';
import { openStore, waitingWords } from './open-store.ts';
import { listeningOn, type PassedSocket } from './passed-socket.ts';
import { pause } from '../waiting.ts';
import { ROUTERS, type RouterWord } from './routers.ts';
import { readTls, type ServiceSettings } from './settings.ts';

/** How often the router publishes its report. The store's response also confirms that the router's view of the cluster is current. */
const WORD_INTERVAL_MS = 250;

export interface ProxyContext extends ServiceContext {
  /** The socket from systemd socket activation, or null if the proxy binds its own port. */
  readonly socket: PassedSocket | null;
}

/** Runs one proxy until it is stopped. Proxies are stateless, so any number may run. Throws UnderstudyError. */
export async function runProxy(config: ServiceSettings, context: ProxyContext, reload: () => ServiceSettings): Promise<void> {
  const paths = clusterPaths(config.settings.data);
  // Fail on unreadable secrets before creating directories or waiting for the store.
  readSecrets(config.secrets);
  for (const folder of [paths.root, paths.run, paths.log]) makeFolder(folder);
  const lock = lockDirectory(paths.lock);
  try {
    const store = await openStore(config, { kind: 'wait', why: 'there is no cluster in it yet' }, context.stop, why =>
      context.say(waitingWords(config, why)),
    );
    if (!store) return;
    const unfollow = followEtcdCertificate(store, config, message => context.log.warn(message));
    try {
      await serve(config, context, store, new MachineSecrets(config.secrets, store), paths, reload);
    } finally {
      unfollow();
      await store.close();
    }
  } finally {
    lock.release();
  }
}

async function serve(
  { name, file, settings: written, viewTtlMs, machineTls }: ServiceSettings,
  { stop, say, log, socket }: ProxyContext,
  store: EtcdStore,
  secrets: MachineSecrets,
  paths: ClusterPaths,
  reload: () => ServiceSettings,
): Promise<void> {
  const settings = listeningOn(written, socket);
  const tls = await tlsMaterial(settings, paths.tls, Date.now());
  const serverTls = (): ServerTls | null => (machineTls ? readTls(machineTls) : null);
  const routerPassword = secrets.current.router;
  let drained: string | null = null;
  const onEvent = (event: EventDraft): void => {
    log.event(event);
    store.tell(name, event);
  };
  const proxy = new ProxyProcess({
    proxy: { ...proxyOptions(settings, settings.port, routerPassword, tls, serverTls()), host: await listenAddress(settings.host) },
    failover: settings.failover,
    membersDirectory: null,
    viewTtlMs,
    listenFd: socket?.fd ?? null,
    store,
    logDirectory: paths.log,
    onEvent,
    onDrained: intentId => {
      drained = intentId;
      void speak();
    },
  });
  const speak = async (): Promise<void> => {
    const word: RouterWord = {
      host: settings.host,
      port: settings.port,
      drained,
      status: proxy.status(),
      secretsGeneration: secrets.generation,
    };
    await store.notify(ROUTERS, name, word).catch(() => undefined);
    proxy.confirmView(performance.now() - store.contactAtMs);
  };
  const routerSettings = new RouterSettings({ settings, port: settings.port, routerPassword, tlsDirectory: paths.tls, serverTls, onEvent });
  onReload(file, stop, cause => void routerSettings.reload(proxy, () => listeningOn(reload().settings, socket), cause));
  const unfollow = secrets.follow(log, () =>
    proxy.usePasswords(
      secrets.current.router,
      secrets.others.map(({ router }) => router),
    ),
  );
  try {
    await proxy.listening;
    say(`Proxy ${name} listens on port ${settings.port}${socket === null ? '' : ', which systemd holds open'}.`);
    while (!stop.aborted) {
      await speak();
      await pause(WORD_INTERVAL_MS, stop);
    }
    say('Stopping…');
  } finally {
    unfollow();
    // Keep confirming the view while clients drain, so that they can finish their work.
    const speaking = setInterval(() => void speak(), WORD_INTERVAL_MS);
    await proxy.stop(settings.proxy.drainTimeoutMs).finally(() => clearInterval(speaking));
  }
}
