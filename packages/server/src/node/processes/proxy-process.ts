// The parent's handle on the proxy process: starts it, serves it the store over IPC, forwards reloads and receives its
// statistics.

import { join } from 'node:path';
import { type EventDraft, type FailoverConfig, type Store, UnderstudyError } from '@understudy/core/cluster';
import type { StatementSample } from '@understudy/core/routing';
import type { RouterStatus } from '../../api/types.ts';
import type { MessageFromProxy, MessageToProxy } from '../../proxy/messages.ts';
import type { ProxyOptions } from '../../proxy/options.ts';
import type { ProxyStats } from '../../proxy/proxy-stats.ts';
import { type IpcLink, openChannel } from '../../store/link.ts';
import { notifyListeners } from '../../store/listeners.ts';
import { serveStore } from '../../store/serve.ts';
import { createEventDraft } from './member-process.ts';
import { FIRST_INHERITED_FD, SupervisedProcess } from './supervised-process.ts';

const STOP_TIMEOUT_MS = 5000;

export interface ProxyProcessOptions {
  readonly proxy: ProxyOptions;
  readonly failover: FailoverConfig;
  /** How long the router may rely on its copy of the cluster state after the store last confirmed that the copy is current. Null if the store is local and therefore always reachable. */
  readonly viewTtlMs: number | null;
  /** The directory of this machine's members, for Unix socket connections. Null to connect by address only. */
  readonly membersDirectory: string | null;
  /** The descriptor of an already bound socket, which the proxy process inherits each time it starts. Null if the proxy binds the port itself. */
  readonly listenFd: number | null;
  readonly store: Store;
  readonly logDirectory: string;
  readonly onEvent: (event: EventDraft) => void;
  readonly onDrained: (intentId: string) => void;
}

/** Runs the proxy in a separate process, so that a busy proxy never delays an agent. */
export class ProxyProcess {
  readonly #options: ProxyProcessOptions;
  readonly #child: SupervisedProcess;
  #proxy: ProxyOptions;
  /**
   * Resolves when the proxy first listens. Rejects with `supervisor-failed` if it fails, exits or is stopped before
   * that.
   */
  readonly listening: Promise<void>;
  #settleListening: { resolve: () => void; reject: (error: Error) => void } | null = null;
  #control: IpcLink | null = null;
  #stats: ProxyStats | null = null;
  #isListening = false;
  readonly #watchers = new Set<(sample: StatementSample) => void>();

  constructor(options: ProxyProcessOptions) {
    this.#options = options;
    this.#proxy = options.proxy;
    this.listening = new Promise<void>((resolve, reject) => {
      this.#settleListening = { resolve, reject };
    });
    this.listening.catch(() => undefined);
    this.#child = new SupervisedProcess({
      name: 'proxy',
      entry: 'proxy/main',
      logFile: join(options.logDirectory, 'proxy.log'),
      inheritedFds: options.listenFd === null ? [] : [options.listenFd],
      onStart: link => this.#onStart(link),
      onExit: cause => {
        this.#stats = null;
        this.#isListening = false;
        this.#rejectListening(`the router ended (${cause})`);
        options.onEvent(createEventDraft('router-warning', null, `The proxy exited (${cause}), and is restarting.`));
      },
    });
  }

  /** True if the current proxy process accepts clients. */
  get isListening(): boolean {
    return this.#isListening;
  }

  status(): RouterStatus {
    const { pid } = this.#child;
    if (this.#stats === null) return { clients: 0, reads: {}, writes: 0, held: 0, pid };
    const { clients, reads, writes, held, listening: _, ...traffic } = this.#stats;
    return { clients, reads, writes, held, pid, traffic };
  }

  /** Notifies the router that its copy of the cluster state was known to be current `ageMs` milliseconds ago. */
  confirmView(ageMs: number): void {
    const atNs = process.hrtime.bigint() - BigInt(Math.round(ageMs * 1e6));
    this.#control?.send({ kind: 'view-confirmed', atNs } satisfies MessageToProxy);
  }

  /** Applies new options to the running proxy and to any restarted one. Changes to the address, the number of workers and the router's login are ignored. */
  reload(options: ProxyOptions): void {
    this.#proxy = {
      ...options,
      host: this.#proxy.host,
      port: this.#proxy.port,
      workers: this.#proxy.workers,
      router: this.#proxy.router,
    };
    this.#control?.send({ kind: 'reload', options: this.#proxy } satisfies MessageToProxy);
  }

  /** Sets the password of the router's role. During a rotation a server may expect an older or newer password, so the router also tries `otherPasswords`. */
  setPasswords(password: string, otherPasswords: readonly string[]): void {
    this.#proxy = { ...this.#proxy, router: { ...this.#proxy.router, password, otherPasswords } };
    this.reload(this.#proxy);
  }

  /**
   * Sends samples of routed statements to the listener until the returned function is called. The router samples only
   * while there is a listener.
   */
  watchStatements(listener: (sample: StatementSample) => void): () => void {
    this.#watchers.add(listener);
    if (this.#watchers.size === 1) this.#control?.send({ kind: 'watch', active: true } satisfies MessageToProxy);
    return () => {
      if (this.#watchers.delete(listener) && this.#watchers.size === 0)
        this.#control?.send({ kind: 'watch', active: false } satisfies MessageToProxy);
    };
  }

  /** Stops the proxy, giving clients `drainMs` to finish their work. */
  async stop(drainMs = 0): Promise<void> {
    this.#rejectListening('the router was stopped');
    this.#control?.send({ kind: 'stop', drainMs } satisfies MessageToProxy);
    await this.#child.stop(drainMs + STOP_TIMEOUT_MS);
  }

  #onStart(link: IpcLink): void {
    const { failover, viewTtlMs, membersDirectory, store } = this.#options;
    const listenFd = this.#options.listenFd === null ? null : FIRST_INHERITED_FD;
    const control = openChannel(link, 'control');
    this.#control = control;
    control.onMessage(message => this.#onMessage(message as MessageFromProxy));
    // This must be the first message, because the proxy cannot process any other message without its options.
    control.send({
      kind: 'begin',
      options: this.#proxy,
      listenFd,
      failover,
      viewTtlMs,
      membersDirectory,
    } satisfies MessageToProxy);
    serveStore(store, openChannel(link, 'store'));
    if (this.#watchers.size > 0) control.send({ kind: 'watch', active: true } satisfies MessageToProxy);
  }

  #rejectListening(why: string): void {
    this.#settleListening?.reject(new UnderstudyError('supervisor-failed', { why, log: this.#options.logDirectory }));
  }

  #onMessage(message: MessageFromProxy): void {
    const { onEvent, onDrained } = this.#options;
    switch (message.kind) {
      case 'listening':
        this.#isListening = true;
        this.#settleListening?.resolve();
        return;
      case 'stats':
        this.#stats = message.stats;
        return;
      case 'statements':
        notifyListeners(this.#watchers, watcher => watcher(message.sample));
        return;
      case 'event':
        onEvent(message.event);
        return;
      case 'drained':
        onDrained(message.intentId);
        return;
      case 'reload-failed':
        onEvent(createEventDraft('router-warning', null, `The router keeps its previous settings: ${message.message}`));
        return;
      case 'failed':
        this.#rejectListening(message.message);
        onEvent(createEventDraft('router-warning', null, message.message));
        return;
      default:
        message satisfies never;
    }
  }
}
