// The coordinator: the proxy's main thread, which runs the worker threads and presents them to the supervisor as a
// single proxy.

import { Worker } from 'node:worker_threads';
import { backoffMs } from '@understudy/core/cluster';
import { findCurrentTask, shareNextRun } from '@understudy/os';
import { PerWorkerCounter } from '@understudy/proxy';
import type { ClientsRequest } from '@understudy/proxy/activity';
import { divideLimitsAmongWorkers, type ProxyOptions } from '@understudy/proxy/options';
import { SharedCommitCounter, SharedProbes, SharedReplays } from '@understudy/router';
import {
  type IpcLink,
  OTHER_VERSION_EXIT_CODE,
  OTHER_VERSION_OBSTACLE,
  openChannel,
  RemoteStore,
  serveStore,
} from '@understudy/store';
import type { MessageFromProxy, MessageToProxy, ProxyStartMessage } from '../messages.ts';
import { Watchdog } from '../watchdog.ts';
import { WorkerDrainTracker, WorkerEventDeduplicator, WorkerStatsAggregator } from './aggregate.ts';
import { SharedListeningSocket } from './listening-socket.ts';
import { PeerRequestTracker } from './peer-requests.ts';
import { createMessagePortLink } from './port-link.ts';
import type { MessageFromCoordinator, MessageToMainThread, WorkerThreadData } from './thread-context.ts';

const STATS_INTERVAL_MS = 500;
const MIN_RESTART_DELAY_MS = 100;
const MAX_RESTART_DELAY_MS = 5_000;
/** A worker that ran for longer than this is restarted after the minimum delay. */
const BACKOFF_RESET_MS = 10_000;
/** Time allowed for a last message to leave the process before it exits. */
const EXIT_FLUSH_MS = 50;

interface RunningWorker {
  readonly thread: Worker;
  readonly controlChannel: IpcLink;
  readonly peerChannel: IpcLink;
  readonly watchdog: Watchdog;
  readonly startedAtMs: number;
  listening: boolean;
  /** The error that the worker reported or threw, if any. */
  failure: string | null;
}

export interface WorkerCoordinatorOptions {
  readonly startMessage: ProxyStartMessage;
  readonly link: IpcLink;
  /** Number of workers. */
  readonly workerCount: number;
  /** The module that each thread runs. */
  readonly threadModuleUrl: URL;
  /** Exits this process. */
  readonly exit: (code: number) => void;
}

/**
 * The main thread of a proxy with several workers. The coordinator starts the worker threads, restarts any that die
 * or hang, aggregates their statistics and events, and relays messages between them. A worker sends the coordinator the
 * same messages that a proxy process sends its supervisor. Client and server traffic never passes through the
 * coordinator.
 */
export class WorkerCoordinator {
  readonly #startMessage: ProxyStartMessage;
  readonly #threadModuleUrl: URL;
  readonly #exit: (code: number) => void;
  readonly #controlChannel: IpcLink;
  readonly #store: RemoteStore;
  readonly #workerCount: number;
  readonly #commitCounterMemory: SharedArrayBuffer = SharedCommitCounter.allocateMemory();
  readonly #clientCountMemory: SharedArrayBuffer;
  readonly #probeMemory: SharedArrayBuffer;
  readonly #replayMemory: SharedArrayBuffer;
  readonly #workers = new Map<number, RunningWorker>();
  readonly #stats = new WorkerStatsAggregator();
  readonly #eventDeduplicator = new WorkerEventDeduplicator();
  readonly #drainTracker = new WorkerDrainTracker(() => [...this.#workers.keys()]);
  readonly #peerRequests = new PeerRequestTracker();
  readonly #recentRestartsByWorker = new Map<number, number>();
  #socket: SharedListeningSocket | null = null;
  #statsTimer: NodeJS.Timeout | undefined;
  #options: ProxyOptions;
  #isSamplingStatements = false;
  #hasReportedListening = false;
  #stopping = false;

  constructor({ startMessage, link, workerCount, threadModuleUrl, exit }: WorkerCoordinatorOptions) {
    this.#startMessage = startMessage;
    this.#options = startMessage.options;
    this.#workerCount = workerCount;
    this.#threadModuleUrl = threadModuleUrl;
    this.#exit = exit;
    this.#probeMemory = SharedProbes.allocateMemory(workerCount);
    this.#replayMemory = SharedReplays.allocateMemory(workerCount);
    this.#clientCountMemory = PerWorkerCounter.allocateMemory(workerCount);
    this.#controlChannel = openChannel(link, 'control');
    this.#store = new RemoteStore(openChannel(link, 'store'));
    // The quorum reads of all workers then cost the store one request at a time.
    this.#store.read = shareNextRun(this.#store.read.bind(this.#store));
    this.#controlChannel.onMessage(message => this.#onSupervisorMessage(message as MessageToProxy));
    link.onClose(() => exit(0));
  }

  async start(): Promise<void> {
    const { host, port } = this.#options;
    const { listenFd } = this.#startMessage;
    try {
      this.#socket =
        listenFd === null
          ? await SharedListeningSocket.bind(host, port)
          : SharedListeningSocket.fromInheritedDescriptor(listenFd);
      const descriptors = await this.#socket.duplicateDescriptors(this.#workerCount);
      descriptors.forEach((fd, workerIndex) => this.#startWorker(workerIndex, fd));
      this.#statsTimer = setInterval(() => this.#sendStats(), STATS_INTERVAL_MS);
    } catch (error) {
      this.#failAndExit((error as Error).message);
    }
  }

  /** Reports the failure and exits. The supervisor restarts the process. */
  #failAndExit(message: string): void {
    this.#stopping = true;
    this.#sendToSupervisor({ kind: 'failed', message });
    setTimeout(() => this.#exit(1), EXIT_FLUSH_MS);
  }

  // ---- Messages from the supervisor

  #onSupervisorMessage(incoming: MessageToProxy): void {
    switch (incoming.kind) {
      case 'begin':
        return;
      case 'reload':
        this.#options = incoming.options;
        return this.#broadcast({
          kind: 'reload',
          options: divideLimitsAmongWorkers(incoming.options, this.#workerCount),
        });
      case 'view-confirmed':
        return this.#broadcast(incoming);
      case 'ping':
        return this.#sendToSupervisor({
          kind: 'pong',
          task: findCurrentTask(),
          hasUnresponsiveWorker: [...this.#workers.values()].some(({ watchdog }) => watchdog.isUnresponsive),
        });
      case 'ask-clients':
        return this.#askClients(incoming.id, incoming.request);
      case 'watch':
        this.#isSamplingStatements = incoming.active;
        return this.#broadcast(incoming);
      case 'stop':
        this.#stopping = true;
        // While any descriptor is open, the kernel accepts connections, which no worker would serve.
        this.#socket?.close();
        this.#socket = null;
        this.#broadcast(incoming);
        return this.#exitIfAllWorkersStopped();
      default:
        incoming satisfies never;
    }
  }

  #askClients(listId: string, clientsRequest: ClientsRequest): void {
    this.#peerRequests.request(
      [clientsRequest.workerIndex].filter(workerIndex => this.#workers.has(workerIndex)),
      { kind: 'clients', request: clientsRequest },
      (workerIndex, id, request) => this.#sendToWorker(workerIndex, { kind: 'peer-request', id, request }),
      ([answer]) =>
        this.#sendToSupervisor({
          kind: 'clients',
          id: listId,
          response: answer?.kind === 'clients' ? answer.response : null,
        }),
    );
  }

  #broadcast(message: MessageToProxy): void {
    for (const { controlChannel } of this.#workers.values()) controlChannel.send(message);
  }

  #exitIfAllWorkersStopped(): void {
    if (!this.#stopping || this.#workers.size > 0) return;
    clearInterval(this.#statsTimer);
    this.#exit(0);
  }

  #sendToSupervisor(message: MessageFromProxy): void {
    this.#controlChannel.send(message);
  }

  #sendStats(): void {
    const stats = this.#stats.total;
    if (stats !== null) this.#sendToSupervisor({ kind: 'stats', stats });
  }

  // ---- Worker lifecycle

  #startWorker(workerIndex: number, listenFd: number): void {
    const startMessage: ProxyStartMessage = {
      ...this.#startMessage,
      options: divideLimitsAmongWorkers(this.#options, this.#workerCount),
    };
    const threadData: WorkerThreadData = {
      startMessage,
      workerIndex,
      workerCount: this.#workerCount,
      listenFd,
      commitCounterMemory: this.#commitCounterMemory,
      clientCountMemory: this.#clientCountMemory,
      probeMemory: this.#probeMemory,
      replayMemory: this.#replayMemory,
    };
    const thread = new Worker(this.#threadModuleUrl, { workerData: threadData, name: `worker ${workerIndex + 1}` });
    const link = createMessagePortLink(thread);
    const worker: RunningWorker = {
      thread,
      controlChannel: openChannel(link, 'control'),
      peerChannel: openChannel(link, 'peers'),
      watchdog: new Watchdog({
        ping: () => worker.controlChannel.send({ kind: 'ping' } satisfies MessageToProxy),
        onHung: count => this.#onWorkerHung(workerIndex, worker, count),
      }),
      startedAtMs: performance.now(),
      listening: false,
      failure: null,
    };
    this.#workers.set(workerIndex, worker);
    const stopServingStore = serveStore(this.#store, openChannel(link, 'store'));
    worker.controlChannel.onMessage(message => this.#onWorkerMessage(workerIndex, worker, message as MessageFromProxy));
    worker.peerChannel.onMessage(message => this.#relay(workerIndex, message as MessageToMainThread));
    thread.on('error', error => {
      worker.failure = error instanceof Error ? error.message : String(error);
    });
    thread.once('exit', code => {
      if (code === OTHER_VERSION_EXIT_CODE) {
        const obstacle = `A worker of the router cannot be started again: ${OTHER_VERSION_OBSTACLE}`;
        this.#sendToSupervisor({ kind: 'obstacle', obstacle });
      }
      worker.watchdog.stop();
      stopServingStore();
      this.#workers.delete(workerIndex);
      this.#onWorkerExit(workerIndex, worker);
    });
    if (this.#isSamplingStatements)
      worker.controlChannel.send({ kind: 'watch', active: true } satisfies MessageToProxy);
  }

  #onWorkerHung(workerIndex: number, worker: RunningWorker, count: number): void {
    worker.failure = 'it did not respond';
    if (count === 1) void worker.thread.terminate();
    // Termination cannot interrupt a system call. If the exit blocks too, the supervisor's watchdog kills the process.
    else this.#failAndExit(`Worker ${workerIndex + 1} of the router does not respond, and cannot be stopped.`);
  }

  #onWorkerExit(workerIndex: number, { startedAtMs, failure }: RunningWorker): void {
    new PerWorkerCounter(this.#clientCountMemory).set(workerIndex, 0);
    new SharedReplays(this.#replayMemory, workerIndex).reset();
    this.#stats.onWorkerExit(workerIndex);
    this.#eventDeduplicator.onWorkerExit(workerIndex);
    this.#peerRequests.onWorkerExit(workerIndex);
    const drainedIntentId = this.#drainTracker.onWorkerExit(workerIndex);
    if (drainedIntentId !== null) this.#sendToSupervisor({ kind: 'drained', intentId: drainedIntentId });
    if (this.#stopping) return this.#exitIfAllWorkersStopped();
    const reason = failure ?? 'it has ended';
    if (!this.#hasReportedListening) return this.#failAndExit(reason);
    const restarts =
      performance.now() - startedAtMs > BACKOFF_RESET_MS ? 0 : (this.#recentRestartsByWorker.get(workerIndex) ?? 0);
    this.#recentRestartsByWorker.set(workerIndex, restarts + 1);
    this.#emit(
      'router-warning',
      `Worker ${workerIndex + 1} of the router ended (${reason}); its clients are disconnected, and it is started again.`,
    );
    setTimeout(() => void this.#restart(workerIndex), backoffMs(restarts, MIN_RESTART_DELAY_MS, MAX_RESTART_DELAY_MS));
  }

  async #restart(workerIndex: number): Promise<void> {
    if (this.#stopping || this.#socket === null) return;
    try {
      const [fd] = await this.#socket.duplicateDescriptors(1);
      if (!this.#stopping && fd !== undefined) this.#startWorker(workerIndex, fd);
    } catch (error) {
      this.#failAndExit((error as Error).message);
    }
  }

  #emit(kind: 'router-warning' | 'router-recovered', message: string): void {
    this.#sendToSupervisor({
      kind: 'event',
      event: { kind, message, member: null, term: null, atMs: Date.now(), inputs: {} },
    });
  }

  // ---- Messages from workers

  #onWorkerMessage(workerIndex: number, worker: RunningWorker, incoming: MessageFromProxy): void {
    switch (incoming.kind) {
      case 'listening':
        worker.listening = true;
        if (this.#hasReportedListening) {
          this.#sendToSupervisor({ kind: 'obstacle', obstacle: null });
          this.#emit('router-recovered', `Worker ${workerIndex + 1} of the router accepts clients again.`);
        }
        worker.watchdog.onResponse(incoming.task);
        if (
          this.#hasReportedListening ||
          this.#workers.size < this.#workerCount ||
          ![...this.#workers.values()].every(other => other.listening)
        )
          return;
        this.#hasReportedListening = true;
        return this.#sendToSupervisor({ ...incoming, task: findCurrentTask() });
      case 'pong':
        return worker.watchdog.onResponse(incoming.task);
      case 'stats':
        return this.#stats.record(workerIndex, incoming.stats);
      case 'event': {
        const event = this.#eventDeduplicator.filter(workerIndex, incoming.event);
        if (event !== null) this.#sendToSupervisor({ kind: 'event', event });
        return;
      }
      case 'drained':
        if (this.#drainTracker.record(workerIndex, incoming.intentId)) this.#sendToSupervisor(incoming);
        return;
      case 'failed':
        worker.failure = incoming.message;
        return;
      case 'clients':
      case 'statements':
      case 'obstacle':
      case 'reload-failed':
        return this.#sendToSupervisor(incoming);
      default:
        incoming satisfies never;
    }
  }

  /** Relays a request, response or notification between workers. */
  #relay(senderIndex: number, incoming: MessageToMainThread): void {
    switch (incoming.kind) {
      case 'request': {
        const recipients = [...this.#workers.keys()].filter(
          workerIndex =>
            workerIndex !== senderIndex && (incoming.workerIndex === null || workerIndex === incoming.workerIndex),
        );
        const send: Parameters<PeerRequestTracker['request']>[2] = (workerIndex, id, request) =>
          this.#sendToWorker(workerIndex, { kind: 'peer-request', id, request });
        return this.#peerRequests.request(recipients, incoming.request, send, responses =>
          this.#sendToWorker(senderIndex, { kind: 'responses', id: incoming.id, responses }),
        );
      }
      case 'response':
        return this.#peerRequests.onResponse(incoming.id, senderIndex, incoming.response);
      case 'broadcast':
        for (const workerIndex of this.#workers.keys())
          if (workerIndex !== senderIndex)
            this.#sendToWorker(workerIndex, { kind: 'notification', notification: incoming.notification });
        return;
      default:
        incoming satisfies never;
    }
  }

  #sendToWorker(workerIndex: number, message: MessageFromCoordinator): void {
    this.#workers.get(workerIndex)?.peerChannel.send(message);
  }
}
