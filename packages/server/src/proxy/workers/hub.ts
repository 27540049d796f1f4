// Runs the proxy's worker threads and presents them to the supervisor as a single proxy.

import { Worker } from 'node:worker_threads';
import { SharedCommitCounter } from '@understudy/router';
import { programUrl } from '../../program-url.ts';
import { type IpcLink, openChannel } from '../../store/link.ts';
import { RemoteStore } from '../../store/remote.ts';
import { serveStore } from '../../store/serve.ts';
import type { MessageFromProxy, MessageToProxy, ProxyStartMessage } from '../messages.ts';
import { divideLimitsAmongWorkers, type ProxyOptions } from '../options.ts';
import { DrainTracker, EventDeduplicator, StatsAggregator } from './aggregate.ts';
import { ListeningSocket } from './listening-socket.ts';
import { PeerRequestTracker } from './peer-requests.ts';
import { portLink } from './port-link.ts';
import { PerWorkerCounter } from './shared-counts.ts';
import type { MessageFromHub, MessageToHub, WorkerThreadData } from './thread-context.ts';

const STATS_INTERVAL_MS = 500;
const MIN_RESTART_DELAY_MS = 100;
const MAX_RESTART_DELAY_MS = 5_000;
/** A worker that ran for this long restarts without backoff. */
const BACKOFF_RESET_MS = 10_000;
/** Time allowed for a last message to leave the process before it exits. */
const EXIT_FLUSH_MS = 50;

interface RunningWorker {
  readonly thread: Worker;
  readonly control: IpcLink;
  readonly peers: IpcLink;
  readonly startedAtMs: number;
  listening: boolean;
  /** The error that the worker reported or threw, if any. */
  failure: string | null;
}

export interface WorkerHubOptions {
  readonly begin: ProxyStartMessage;
  readonly link: IpcLink;
  /** Number of workers. */
  readonly slots: number;
  /** The module that each thread runs. */
  readonly program: URL;
  /** Exits this process. */
  readonly exit: (code: number) => void;
}

/**
 * Each worker is a thread that talks to the hub in the same way that a proxy process talks to its supervisor. The hub
 * starts the workers, restarts any that die, aggregates their statistics and events, and relays messages between them.
 * Client and server traffic never passes through it.
 */
export class WorkerHub {
  readonly #begin: ProxyStartMessage;
  readonly #program: URL;
  readonly #exit: (code: number) => void;
  readonly #control: IpcLink;
  readonly #store: RemoteStore;
  readonly #slots: number;
  readonly #commits: SharedArrayBuffer = SharedCommitCounter.memory();
  readonly #counts: SharedArrayBuffer;
  readonly #workers = new Map<number, RunningWorker>();
  readonly #stats = new StatsAggregator();
  readonly #events = new EventDeduplicator();
  readonly #drains = new DrainTracker(() => [...this.#workers.keys()]);
  readonly #peerRequests = new PeerRequestTracker();
  readonly #restartMs = new Map<number, number>();
  #socket: ListeningSocket | null = null;
  #statsTimer: NodeJS.Timeout | undefined;
  #options: ProxyOptions;
  #watched = false;
  #announced = false;
  #stopping = false;

  constructor({ begin, link, slots, program, exit }: WorkerHubOptions) {
    this.#begin = begin;
    this.#options = begin.options;
    this.#slots = slots;
    this.#program = program;
    this.#exit = exit;
    this.#counts = PerWorkerCounter.memory(slots);
    this.#control = openChannel(link, 'control');
    this.#store = new RemoteStore(openChannel(link, 'store'));
    this.#control.onMessage(message => this.#onSupervisorMessage(message as MessageToProxy));
    link.onClose(() => exit(0));
  }

  async start(): Promise<void> {
    const { host, port } = this.#options;
    const { listenFd } = this.#begin;
    try {
      this.#socket = listenFd === null ? await ListeningSocket.bind(host, port) : ListeningSocket.adopt(listenFd);
      const descriptors = await this.#socket.descriptors(this.#slots);
      descriptors.forEach((fd, slot) => this.#startWorker(slot, fd));
      this.#statsTimer = setInterval(() => this.#sendStats(), STATS_INTERVAL_MS);
    } catch (error) {
      this.#fail((error as Error).message);
    }
  }

  /** Reports the failure and exits. The supervisor restarts the process. */
  #fail(message: string): void {
    this.#stopping = true;
    this.#sendToSupervisor({ kind: 'failed', message });
    setTimeout(() => this.#exit(1), EXIT_FLUSH_MS);
  }

  // ---- Messages from the supervisor

  #onSupervisorMessage(incoming: MessageToProxy): void {
    switch (incoming.kind) {
      case 'begin':
      case 'begin-polling':
        return;
      case 'reload':
        this.#options = incoming.options;
        return this.#broadcast({ kind: 'reload', options: divideLimitsAmongWorkers(incoming.options, this.#slots) });
      case 'view-confirmed':
        return this.#broadcast(incoming);
      case 'watch':
        this.#watched = incoming.active;
        return this.#broadcast(incoming);
      case 'stop':
        this.#stopping = true;
        this.#broadcast(incoming);
        return this.#exitWhenStopped();
      default:
        incoming satisfies never;
    }
  }

  #broadcast(message: MessageToProxy): void {
    for (const { control } of this.#workers.values()) control.send(message);
  }

  #exitWhenStopped(): void {
    if (!this.#stopping || this.#workers.size > 0) return;
    clearInterval(this.#statsTimer);
    this.#socket?.close();
    this.#exit(0);
  }

  #sendToSupervisor(message: MessageFromProxy): void {
    this.#control.send(message);
  }

  #sendStats(): void {
    const stats = this.#stats.total;
    if (stats !== null) this.#sendToSupervisor({ kind: 'stats', stats });
  }

  // ---- Worker lifecycle

  #startWorker(slot: number, listenFd: number): void {
    const begin: ProxyStartMessage = { ...this.#begin, options: divideLimitsAmongWorkers(this.#options, this.#slots) };
    const start: WorkerThreadData = {
      begin,
      slot,
      slots: this.#slots,
      listenFd,
      commits: this.#commits,
      counts: this.#counts,
    };
    const thread = new Worker(this.#program, { workerData: start, name: `worker ${slot + 1}` });
    const link = portLink(thread);
    const running: RunningWorker = {
      thread,
      control: openChannel(link, 'control'),
      peers: openChannel(link, 'peers'),
      startedAtMs: performance.now(),
      listening: false,
      failure: null,
    };
    this.#workers.set(slot, running);
    const stopServingStore = serveStore(this.#store, openChannel(link, 'store'));
    running.control.onMessage(message => this.#onWorkerMessage(slot, running, message as MessageFromProxy));
    running.peers.onMessage(message => this.#relay(slot, message as MessageToHub));
    thread.on('error', error => {
      running.failure = error.message;
    });
    thread.once('exit', () => {
      stopServingStore();
      this.#workers.delete(slot);
      this.#onWorkerExit(slot, running);
    });
    if (this.#watched) running.control.send({ kind: 'watch', active: true } satisfies MessageToProxy);
  }

  #onWorkerExit(slot: number, { startedAtMs, failure }: RunningWorker): void {
    new PerWorkerCounter(this.#counts).set(slot, 0);
    this.#stats.onWorkerExit(slot);
    this.#events.onWorkerExit(slot);
    this.#peerRequests.onWorkerExit(slot);
    const drained = this.#drains.onWorkerExit(slot);
    if (drained !== null) this.#sendToSupervisor({ kind: 'drained', intentId: drained });
    if (this.#stopping) return this.#exitWhenStopped();
    const reason = failure ?? 'it has ended';
    if (!this.#announced) return this.#fail(reason);
    const waitMs =
      performance.now() - startedAtMs > BACKOFF_RESET_MS
        ? MIN_RESTART_DELAY_MS
        : (this.#restartMs.get(slot) ?? MIN_RESTART_DELAY_MS);
    this.#restartMs.set(slot, Math.min(waitMs * 2, MAX_RESTART_DELAY_MS));
    this.#warn(
      `Worker ${slot + 1} of the router ended (${reason}); its clients are disconnected, and it is started again.`,
    );
    setTimeout(() => void this.#restart(slot), waitMs);
  }

  async #restart(slot: number): Promise<void> {
    if (this.#stopping || this.#socket === null) return;
    try {
      const [fd] = await this.#socket.descriptors(1);
      if (!this.#stopping && fd !== undefined) this.#startWorker(slot, fd);
    } catch (error) {
      this.#fail((error as Error).message);
    }
  }

  #warn(message: string): void {
    this.#sendToSupervisor({
      kind: 'event',
      event: { kind: 'router-warning', message, member: null, term: null, atMs: Date.now(), inputs: {} },
    });
  }

  // ---- Messages from workers

  #onWorkerMessage(slot: number, worker: RunningWorker, incoming: MessageFromProxy): void {
    switch (incoming.kind) {
      case 'listening':
        worker.listening = true;
        if (this.#announced || this.#workers.size < this.#slots || ![...this.#workers.values()].every(w => w.listening))
          return;
        this.#announced = true;
        return this.#sendToSupervisor(incoming);
      case 'stats':
        return this.#stats.record(slot, incoming.stats);
      case 'statements':
        return this.#sendToSupervisor(incoming);
      case 'event': {
        const event = this.#events.filter(slot, incoming.event);
        if (event !== null) this.#sendToSupervisor({ kind: 'event', event });
        return;
      }
      case 'drained':
        if (this.#drains.record(slot, incoming.intentId)) this.#sendToSupervisor(incoming);
        return;
      case 'failed':
        worker.failure = incoming.message;
        return;
      case 'reload-failed':
        return this.#sendToSupervisor(incoming);
      default:
        incoming satisfies never;
    }
  }

  /** Relays a request, response or notification between workers. */
  #relay(from: number, incoming: MessageToHub): void {
    switch (incoming.kind) {
      case 'request': {
        const others = [...this.#workers.keys()].filter(
          slot => slot !== from && (incoming.slot === null || slot === incoming.slot),
        );
        const send: Parameters<PeerRequestTracker['request']>[2] = (slot, id, request) =>
          this.#sendToWorker(slot, { kind: 'peer-request', id, request });
        return this.#peerRequests.request(others, incoming.request, send, responses =>
          this.#sendToWorker(from, { kind: 'responses', id: incoming.id, responses }),
        );
      }
      case 'response':
        return this.#peerRequests.onResponse(incoming.id, from, incoming.response);
      case 'broadcast':
        for (const slot of this.#workers.keys())
          if (slot !== from) this.#sendToWorker(slot, { kind: 'notification', notification: incoming.notification });
        return;
      default:
        incoming satisfies never;
    }
  }

  #sendToWorker(slot: number, message: MessageFromHub): void {
    this.#workers.get(slot)?.peers.send(message);
  }
}

export function workerThreadUrl(): URL {
  return programUrl('proxy/workers/thread');
}
