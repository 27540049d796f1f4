// Runs a proxy for PostgreSQL servers that Understudy does not manage (`proxy --servers` or `--patroni`). There is no store and no child process: the proxy runs in this process, controlled through a message channel.

import { MessageChannel } from 'node:worker_threads';
import { type Settings, UnderstudyError } from '@understudy/core/cluster';
import { type Address, addressName } from '@understudy/core/routing';
import type { TlsMaterial } from '../proxy/door/client-tls.ts';
import type { ServerSource } from '@understudy/router/topology/asked-topology';
import type { Begin, FromProxy, ToProxy } from '../proxy/messages.ts';
import { type ProxyOptions, type SecretSource, workersFor } from '../proxy/options.ts';
import { membersOf } from '@understudy/router/topology/patroni-watch';
import { threadProgram, WorkerHub } from '../proxy/workers/hub.ts';
import { onlyPlace } from '../proxy/workers/place.ts';
import { portLink } from '../proxy/workers/port-link.ts';
import { serveProxy } from '../proxy/workers/serve.ts';
import { onReload } from '../settings/reloads.ts';
import { channel } from '../store/link.ts';
import { clusterPaths } from '../supervisor/paths.ts';
import { proxyOptions } from '../supervisor/proxy-options.ts';
import { tlsMaterial } from '../supervisor/tls.ts';
import type { ServiceContext } from './member-service.ts';
import { pause } from '../waiting.ts';
import { checkServer, judgeChecks } from './server-check.ts';

const RETRY_MS = 500;
/** How long after the drain timeout to wait for the proxy. If it has not stopped by then, it ends with this process. */
const STOP_DEADLINE_MS = 5_000;

/** The configuration of a proxy for external servers. */
export interface ServersProxyConfig {
  readonly source: ServerSource;
  readonly router: ProxyOptions['router'];
  /** The roles that may log in, with their passwords. Null uses the servers' own roles. */
  readonly passwords: Readonly<Record<string, string>> | null;
  /** Only the `routing`, `proxy` and `tls` settings and the listen address are used. */
  readonly settings: Settings;
  /** The descriptor of an already bound socket to listen on, or null to bind the port. */
  readonly listenFd: number | null;
  /** The configuration file, or null if there is none. */
  readonly file: string | null;
}

/** Runs the proxy until it is stopped. It discovers the primary and the replicas by querying the servers, keeps no state and changes nothing on them. Throws UnderstudyError; `router-refused`, `no-user-secrets`, `different-clusters` and `server-too-old` concern the servers. */
export async function runServersProxy(
  config: ServersProxyConfig,
  { stop, say }: Pick<ServiceContext, 'stop' | 'say'>,
  reload: () => ServersProxyConfig,
): Promise<void> {
  const tls = await tlsOf(config);
  const secrets = await secretsOf(config, stop, say);
  if (secrets === null) return;
  const { port1, port2 } = new MessageChannel();
  const control = channel(portLink(port1), 'control');
  const tell = (message: ToProxy): void => control.send(message);
  const proxy = new Promise<void>((resolve, reject) => {
    control.onMessage(message => hear(message as FromProxy, say, reject));
    const begin: Begin = {
      kind: 'begin-asking',
      options: optionsOf(config, tls, secrets),
      listenFd: config.listenFd,
      source: config.source,
    };
    start(begin, port2, code => (code === 0 ? resolve() : reject(new UnderstudyError('internal-error', { why: 'the proxy has ended' }))));
  });
  onReload(config.file, stop, () => {
    void reloaded(config, reload, secrets).then(
      options => tell({ kind: 'reload', options }),
      (error: Error) => say(`The proxy keeps its current settings: ${error.message}`),
    );
  });
  const stopped = new Promise<void>(resolve => stop.addEventListener('abort', () => resolve(), { once: true }));
  try {
    await Promise.race([proxy, stopped]);
    if (!stop.aborted) return;
    say('Stopping…');
    const { drainTimeoutMs: drainMs } = config.settings.proxy;
    tell({ kind: 'stop', drainMs });
    await Promise.race([proxy, new Promise<void>(resolve => setTimeout(resolve, drainMs + STOP_DEADLINE_MS).unref())]);
  } finally {
    port1.close();
  }
}

/** Runs a single worker in this thread, or several in worker threads. */
function start(begin: Begin, port: MessageChannel['port2'], onEnd: (code: number) => void): void {
  const link = portLink(port);
  const slots = workersFor(begin.options);
  if (slots === 1) serveProxy(begin, link, onlyPlace(begin.listenFd), onEnd);
  else void new WorkerHub({ begin, link, slots, program: threadProgram(), exit: onEnd }).start();
}

function hear(said: FromProxy, say: (message: string) => void, fail: (error: Error) => void): void {
  switch (said.kind) {
    case 'listening':
      return say(`The proxy listens on ${addressName(said)}.`);
    case 'event':
      return say(said.event.message);
    case 'reload-failed':
      return say(`The proxy keeps its current settings: ${said.message}`);
    case 'failed':
      return fail(new UnderstudyError('internal-error', { why: said.message }));
    case 'stats':
    case 'statements':
    case 'drained':
      return;
    default:
      said satisfies never;
  }
}

function optionsOf({ settings, router }: ServersProxyConfig, tls: TlsMaterial | null, secrets: SecretSource): ProxyOptions {
  return { ...proxyOptions(settings, settings.port, router.password, tls, null), router, secrets };
}

function tlsOf({ settings }: ServersProxyConfig): Promise<TlsMaterial | null> {
  return tlsMaterial(settings, clusterPaths(settings.data).tls, Date.now());
}

async function reloaded(before: ServersProxyConfig, reload: () => ServersProxyConfig, secrets: SecretSource): Promise<ProxyOptions> {
  const config = reload();
  const { passwords } = config;
  const now: SecretSource = passwords === null || before.passwords === null ? secrets : { kind: 'users', passwords };
  return optionsOf(config, await tlsOf(config), now);
}

/** Checks the servers until one responds, and returns the source of password verifiers. Returns null if `stop` is aborted first. */
async function secretsOf(config: ServersProxyConfig, stop: AbortSignal, say: (message: string) => void): Promise<SecretSource | null> {
  const options = optionsOf(config, null, { kind: 'function' });
  let said = '';
  while (!stop.aborted) {
    const found = await serversOf(config.source);
    if (typeof found !== 'string') {
      const checks = await Promise.all(found.map(address => checkServer(address, options)));
      const result = judgeChecks(checks, config.router.user, config.passwords);
      if (result.kind === 'ready') {
        for (const why of result.silent) say(`No answer yet from ${why}`);
        return result.secrets;
      }
      said = tellOnce(`Waiting for a server (${result.why})`, said, say);
    } else said = tellOnce(`Waiting for Patroni (${found})`, said, say);
    await pause(RETRY_MS, stop);
  }
  return null;
}

function tellOnce(message: string, before: string, say: (message: string) => void): string {
  if (message !== before) say(message);
  return message;
}

/** Returns the servers' addresses, or an error message if Patroni cannot be queried. */
async function serversOf(source: ServerSource): Promise<readonly Address[] | string> {
  return source.kind === 'addresses' ? source.addresses : await membersOf(source.apis).catch((error: Error) => error.message);
}
