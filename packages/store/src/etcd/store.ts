// The store of a multi-machine cluster, backed by etcd.
//
// One key holds the cluster state, and changes are compare-and-swap transactions on that key's `mod_revision`. Each
// member writes its report to a separate key, under a lease. A single watch on the prefix feeds all listeners.
//
// A report counts as stored only once the watch has delivered it back to the process that wrote it. By then the process
// has also received everything that other members wrote earlier. When an agent measures how long another member has
// been silent, it counts only up to the time of its own last stored report. A delayed watch therefore cannot make
// another member appear unresponsive.

import { randomUUID } from 'node:crypto';
import { setTimeout as pause } from 'node:timers/promises';
import {
  backoffMs,
  type ClusterState,
  type CompareAndSwapResult,
  type MemberReport,
  type Store,
  type StoreListener,
  type VersionedState,
} from '@understudy/core/cluster';
import { monotonicMs, succeeds } from '@understudy/os';
import { CoalescingWriter } from './coalescing-writer.ts';
import { COPY_REVISION, classifyEtcdError, type EtcdProblem, isRolledBack } from './condition.ts';
import { EtcdError, EtcdGateway, type EtcdOptions, type EtcdStream, type EtcdTls } from './gateway.ts';
import { EtcdKeyCache, type StoredState, type TopicMessageListener } from './key-cache.ts';
import { EtcdLease } from './lease.ts';
import { WatchRevisionTracker } from './progress.ts';
import { ensureEtcdRoles } from './roles.ts';
import {
  decodeEtcdValue,
  type EtcdKeyValue,
  encodeEtcdValue,
  prefixRangeEnd,
  toBase64,
  type WriteId,
} from './values.ts';
import { type EtcdKeyEvent, watchPrefix } from './watch.ts';

/**
 * The watch must deliver this process's own write within `attemptTimeoutMs` times this factor. Otherwise the watch is
 * considered stuck (for example on a partitioned node) and is replaced.
 */
const WATCH_LAG_TIMEOUT_FACTOR = 2;
/** How often etcd's member list is refreshed. */
const ENDPOINT_REFRESH_INTERVAL_MS = 30_000;
const MIN_BACKOFF_MS = 50;
/**
 * The backoff stays short. etcd nodes reject requests while they elect a new etcd leader, and a PostgreSQL failover may
 * be waiting for etcd to become available again.
 */
const MAX_BACKOFF_MS = 250;
/** Maximum number of broadcasts that are queued while etcd is unreachable. */
const MAX_QUEUED_BROADCASTS = 1000;

export interface EtcdStoreOptions extends EtcdOptions {
  /** Prefix of all the cluster's keys, ending with a slash. */
  readonly prefix: string;
  /** If true, `login` is that of etcd's root, and `open` may set up etcd's access control (see roles.ts). */
  readonly manageRoles?: boolean;
}

type WatchRestart = 'resume' | 'reread-all';

type InitialStateFactory = () => ClusterState | Promise<ClusterState>;

interface RangeResponse {
  readonly header: { readonly revision: string };
  readonly kvs?: readonly EtcdKeyValue[];
}

interface TxnResponse {
  readonly header: { readonly revision: string };
  readonly succeeded?: boolean;
  readonly responses?: readonly { readonly response_range?: { readonly kvs?: readonly EtcdKeyValue[] } }[];
}

/** Implements `Store` on etcd. Also lets the cluster's processes exchange topic messages and broadcasts. */
export class EtcdStore implements Store {
  /** Shared with the gateway. */
  readonly #options: EtcdStoreOptions & { attemptTimeoutMs: number };
  readonly #gateway: EtcdGateway;
  readonly #lease: EtcdLease;
  readonly #keyCache: EtcdKeyCache;
  readonly #revisionTracker = new WatchRevisionTracker();
  readonly #writers = new Map<string, CoalescingWriter<unknown>>();
  readonly #instanceId = randomUUID();
  #writeCount = 0;
  #stream: EtcdStream | null = null;
  #queuedBroadcasts: unknown[] = [];
  #endpointsRefreshedAtMs = Number.NEGATIVE_INFINITY;
  #receivedAtMs = Number.NEGATIVE_INFINITY;
  /** When the first write was sent that no successful write has followed. Infinite if there is none. */
  #unconfirmedSinceMs = Number.POSITIVE_INFINITY;
  #writeProblem: EtcdProblem = 'unreachable';
  /** While this is true, the store keeps its last state, ignores what etcd holds, and writes nothing. */
  #isRolledBack = false;
  #closed = false;

  private constructor(options: EtcdStoreOptions) {
    this.#options = { ...options };
    this.#gateway = new EtcdGateway(this.#options, toBase64(this.#stateKey));
    this.#keyCache = new EtcdKeyCache(options.prefix);
    this.#lease = new EtcdLease(this.#gateway);
  }

  /**
   * Opens the store. If the store has no state yet, writes the state returned by `createInitialState`. If several
   * processes do so concurrently, only one write succeeds. Returns null if there is no state and `createInitialState`
   * is null.
   *
   * @param maySetUpRoles Whether `manageRoles` applies. By default, a caller that creates no state changes nothing.
   * @throws `EtcdError`, `etcd-shared`, `state-newer`, `format-unknown`
   */
  static async open(options: EtcdStoreOptions, createInitialState: InitialStateFactory): Promise<EtcdStore>;
  static async open(
    options: EtcdStoreOptions,
    createInitialState: InitialStateFactory | null,
    maySetUpRoles?: boolean,
  ): Promise<EtcdStore | null>;
  static async open(
    options: EtcdStoreOptions,
    createInitialState: InitialStateFactory | null,
    maySetUpRoles: boolean = createInitialState !== null,
  ): Promise<EtcdStore | null> {
    const store = new EtcdStore(options);
    try {
      if (options.manageRoles && maySetUpRoles)
        await ensureEtcdRoles(store.#gateway, options.prefix, options.login!.password);
      await store.#readAll();
      if (store.#keyCache.cache.state === null) {
        if (!createInitialState) {
          await store.close();
          return null;
        }
        await store.#compareAndSwap(0, await createInitialState());
        await store.#readAll();
      }
      void store.#watchLoop();
      return store;
    } catch (error) {
      await store.close();
      throw error;
    }
  }

  /**
   * Opens the store with what an earlier process last received, whether or not etcd works. The copy may be of any age,
   * and is replaced as soon as etcd responds.
   */
  static async resume(
    options: EtcdStoreOptions,
    state: ClusterState,
    reports: readonly MemberReport[],
  ): Promise<EtcdStore> {
    const store = new EtcdStore(options);
    store.#keyCache.cache.applyState({ revision: COPY_REVISION, state });
    for (const report of reports) store.#keyCache.cache.applyReport(report);
    store.#keyCache.keepExpiredReports();
    await store.#readAll().catch(async (error: unknown) => {
      if (error instanceof EtcdError) return;
      await store.close();
      throw error;
    });
    void store.#watchLoop();
    return store;
  }

  /** The latest state that has been received. */
  get current(): VersionedState {
    return this.#keyCache.cache.state!;
  }

  /** How long etcd has sent nothing or confirmed no write, and the cause in case that is too long. */
  get contact(): { readonly sinceContactMs: number; readonly problem: EtcdProblem } {
    return {
      sinceContactMs: monotonicMs() - Math.min(this.#receivedAtMs, this.#unconfirmedSinceMs),
      problem: this.#isRolledBack ? 'rolled-back' : this.#keyCache.stateError ? 'unreadable' : this.#writeProblem,
    };
  }

  /** See `EtcdKeyCache.unreadableKeys`. */
  get unreadableKeys(): EtcdKeyCache['unreadableKeys'] {
    return this.#keyCache.unreadableKeys;
  }

  /** The timeout follows the cluster's timings, which are known only once the store is open. */
  useAttemptTimeout(timeoutMs: number): void {
    this.#options.attemptTimeoutMs = timeoutMs;
  }

  /** Switches to new TLS certificates; see `EtcdGateway.useTls`. */
  async useTls(tls: EtcdTls): Promise<void> {
    await this.#gateway.useTls(tls);
  }

  /** See `EtcdGateway.checkNodes`. */
  checkNodes(): Promise<ReadonlyMap<string, string>> {
    return this.#gateway.checkNodes();
  }

  async read(): Promise<VersionedState> {
    const { kvs } = await this.#gateway.read<RangeResponse>('kv/range', { key: toBase64(this.#stateKey) });
    const versioned = kvs?.[0] ? this.#keyCache.decodeState(kvs[0]) : null;
    this.#requireNoRollback();
    if (!versioned) throw new Error('the state of the cluster is gone from the store');
    this.#keyCache.cache.applyState(versioned);
    return versioned;
  }

  /**
   * Resolves once `current` has every change from before the call. Unlike {@link read}, this transfers the state only
   * if the watch has not delivered it. Rejects as `read` does, and if etcd has an older state.
   */
  async catchUp(): Promise<void> {
    const { revision } = this.current;
    const body = { key: toBase64(this.#stateKey), keys_only: true };
    const { kvs } = await this.#gateway.read<RangeResponse>('kv/range', body);
    this.#requireNoRollback();
    if (Number(kvs?.[0]?.mod_revision) === revision) return;
    if ((await this.read()).revision < revision) throw new EtcdError('refused', 'etcd has an older state');
  }

  async compareAndSwap(expectedRevision: number, nextState: ClusterState): Promise<CompareAndSwapResult> {
    if (this.#closed) throw new Error('the store is closed');
    this.#requireNoRollback();
    const result = await this.#compareAndSwap(expectedRevision, nextState);
    this.#keyCache.cache.applyState(result.current);
    return result;
  }

  async publishReport(report: MemberReport): Promise<void> {
    await this.#putCoalesced(`members/${report.id}`, report);
  }

  /** Publishes a message under a topic. The message stays in etcd until this process replaces it or exits. */
  async publishTopicMessage(topic: string, from: string, content: unknown): Promise<void> {
    await this.#putCoalesced(`notices/${topic}/${from}`, content);
  }

  /**
   * Sends a message once to all processes that are currently watching. Processes that start later do not receive it.
   * While etcd is unreachable, the latest messages are queued.
   */
  broadcast(from: string, message: unknown): void {
    this.#queuedBroadcasts.push(message);
    if (this.#queuedBroadcasts.length > MAX_QUEUED_BROADCASTS) this.#queuedBroadcasts.shift();
    if (this.#queuedBroadcasts.length === 1) void this.#sendBroadcasts(from);
  }

  watch(listener: StoreListener): () => void {
    return this.#keyCache.cache.watch(listener);
  }

  /**
   * Calls the listener with every cached topic message and then with each new one. Returns a function that
   * unsubscribes.
   */
  watchTopicMessages(listener: TopicMessageListener): () => void {
    return this.#keyCache.watchTopicMessages(listener);
  }

  async close(): Promise<void> {
    if (this.#closed) return;
    this.#closed = true;
    this.#keyCache.close();
    this.#stream?.close(new Error('the store is closed'));
    await this.#lease.revoke().catch(() => undefined);
    this.#gateway.close();
  }

  get #stateKey(): string {
    return `${this.#options.prefix}state`;
  }

  /**
   * Replaces the state if its revision matches. An attempt whose response was lost may still have taken effect, and the
   * retry on the next node would then fail the comparison. To tell that case from a real conflict, each change carries
   * a unique ID. If the stored state has this change's ID, the change has succeeded.
   */
  async #compareAndSwap(expectedRevision: number, state: ClusterState): Promise<CompareAndSwapResult> {
    const key = toBase64(this.#stateKey);
    const content: StoredState = { change: randomUUID(), state };
    const response = await this.#gateway.call<TxnResponse>('kv/txn', {
      compare: [{ key, target: 'MOD', result: 'EQUAL', mod_revision: String(expectedRevision) }],
      success: [{ request_put: { key, value: encodeEtcdValue({ stamp: this.#nextWriteId(), content }) } }],
      failure: [{ request_range: { key } }],
    });
    if (response.succeeded) return { kind: 'done', current: { revision: Number(response.header.revision), state } };
    const keyValue = response.responses?.[0]?.response_range?.kvs?.[0];
    if (!keyValue) throw new Error('the state of the cluster is gone from the store');
    const versioned = this.#keyCache.decodeState(keyValue);
    return {
      kind:
        (decodeEtcdValue(keyValue.value ?? '').content as StoredState).change === content.change ? 'done' : 'conflict',
      current: versioned,
    };
  }

  /**
   * Writes a value under the lease and waits until the watch has delivered it. Concurrent writes to the same key are
   * coalesced, so a newer value may be written instead.
   */
  #putCoalesced(name: string, content: unknown): Promise<void> {
    if (this.#closed) return Promise.reject(new Error('the store is closed'));
    let writer = this.#writers.get(name);
    if (!writer) {
      writer = new CoalescingWriter<unknown>(value => this.#putAndWaitForWatch(name, value));
      this.#writers.set(name, writer);
    }
    return writer.put(content);
  }

  async #putAndWaitForWatch(name: string, content: unknown): Promise<void> {
    const sentAtMs = monotonicMs();
    const value = encodeEtcdValue({ stamp: this.#nextWriteId(), content });
    const key = toBase64(`${this.#options.prefix}${name}`);
    const knownRevision = this.#revisionTracker.revision;
    this.#unconfirmedSinceMs = Math.min(this.#unconfirmedSinceMs, sentAtMs);
    try {
      this.#requireNoRollback();
      this.#requireReadableState();
      const { header } = await this.#lease.withLease(lease =>
        this.#gateway.call<{ header: { revision: string } }>('kv/put', { key, value, lease }),
      );
      if (Number(header.revision) <= knownRevision) {
        const error = new EtcdError('unreachable', 'the revision of etcd has gone back');
        this.#stream?.close(new WatchLagError(error.message));
        throw error;
      }
      await this.#waitForWatch(Number(header.revision));
      this.#requireReadableState();
    } catch (error) {
      this.#writeProblem = classifyEtcdError(error as Error);
      this.#keyCache.keepExpiredReports();
      throw error;
    }
    this.#unconfirmedSinceMs = Number.POSITIVE_INFINITY;
    this.#writeProblem = 'unreachable';
    this.#keyCache.dropExpiredReports();
    if (sentAtMs - this.#endpointsRefreshedAtMs > ENDPOINT_REFRESH_INTERVAL_MS) this.#discoverEndpoints(sentAtMs);
  }

  /**
   * Refreshes the list of etcd endpoints in the background. Failures are ignored, because the known endpoints are
   * sufficient for now.
   */
  #discoverEndpoints(nowMs: number): void {
    this.#endpointsRefreshedAtMs = nowMs;
    this.#gateway.discoverEndpoints().catch(() => undefined);
  }

  /** Waits until the watch has reached the revision. On timeout, replaces the watch and throws `EtcdError`. */
  async #waitForWatch(revision: number): Promise<void> {
    const timeoutMs = this.#options.attemptTimeoutMs * WATCH_LAG_TIMEOUT_FACTOR;
    const isDelivered = this.#revisionTracker.waitFor(revision, timeoutMs);
    // The watch may be on another node than the one that has taken the write.
    if (await (this.#stream ? this.#gateway.probeUntil(isDelivered, this.#stream.endpoint) : isDelivered)) return;
    this.#stream?.close(new WatchLagError(`the watch did not show revision ${revision} within ${timeoutMs} ms`));
    throw new EtcdError('unreachable', 'the watch of the store lags behind');
  }

  async #sendBroadcasts(from: string): Promise<void> {
    for (let retries = 0; !this.#closed && this.#queuedBroadcasts.length > 0;) {
      const sent = [...this.#queuedBroadcasts];
      try {
        await this.#putCoalesced(`news/${from}`, sent);
        this.#queuedBroadcasts = this.#queuedBroadcasts.filter(message => !sent.includes(message));
        retries = 0;
      } catch {
        await pause(backoffMs(retries++, MIN_BACKOFF_MS, MAX_BACKOFF_MS));
      }
    }
  }

  #requireNoRollback(): void {
    if (this.#isRolledBack) throw new EtcdError('refused', 'etcd has lost the latest state of the cluster');
  }

  /** A stored write tells its writer that the cached state is current. An unreadable state may have a higher term. */
  #requireReadableState(): void {
    if (this.#keyCache.stateError) throw this.#keyCache.stateError;
  }

  #nextWriteId(): WriteId {
    this.#writeCount += 1;
    return { by: this.#instanceId, n: this.#writeCount };
  }

  /**
   * Keeps a watch open until the store is closed. A new watch normally resumes after the last delivered revision. It
   * starts from a fresh read of all keys instead if that revision was compacted, or if the previous watch lagged or
   * delivered nothing. Resuming a lagging watch could fail forever, because etcd sends up to a thousand missed
   * revisions in one message, which can exceed the size limit on every retry. Either way the keys are read first,
   * because etcd may have been restored from a snapshot in the meantime.
   */
  async #watchLoop(): Promise<void> {
    let retries = 0;
    let isVerified = this.#revisionTracker.revision > 0;
    let nextStep: WatchRestart = 'reread-all';
    while (!this.#closed) {
      let receivedEvents = false;
      if (isVerified) ({ receivedEvents, nextStep } = await this.#watchOnce());
      if (this.#closed) return;
      retries = receivedEvents ? 0 : retries + 1;
      await pause(backoffMs(retries, MIN_BACKOFF_MS, MAX_BACKOFF_MS));
      isVerified = await succeeds(this.#readAll(nextStep));
      // Reports from long ago would seem new.
      if (!isVerified) nextStep = 'reread-all';
    }
  }

  /** Runs one watch on one node until it ends. */
  async #watchOnce(): Promise<{ receivedEvents: boolean; nextStep: WatchRestart }> {
    let receivedEvents = false;
    const { attemptTimeoutMs, prefix } = this.#options;
    try {
      const { error, compacted } = await new Promise<{ error: Error; compacted: boolean }>((resolve, reject) => {
        watchPrefix(this.#gateway, prefix, this.#revisionTracker.revision + 1, attemptTimeoutMs, {
          onEvents: (events, revision) => {
            receivedEvents = true;
            this.#applyEvents(events, revision);
          },
          onEnd: (reason, wasCompacted) => resolve({ error: reason, compacted: wasCompacted }),
        }).then(stream => {
          this.#stream = stream;
          if (this.#closed) stream.close(new Error('the store is closed'));
        }, reject);
      });
      if (!compacted && this.#stream) this.#gateway.deprioritize(this.#stream.endpoint);
      return {
        receivedEvents,
        nextStep: receivedEvents && !compacted && !(error instanceof WatchLagError) ? 'resume' : 'reread-all',
      };
    } catch {
      return { receivedEvents, nextStep: 'resume' };
    } finally {
      this.#stream = null;
    }
  }

  /** Reads all keys, and caches them unless the watch can resume. Throws `EtcdError`, also after a rollback. */
  async #readAll(nextStep: WatchRestart = 'reread-all'): Promise<void> {
    const known = this.#keyCache.cache.state;
    const { prefix } = this.#options;
    const response = await this.#gateway.call<RangeResponse>('kv/range', {
      key: toBase64(prefix),
      range_end: toBase64(prefixRangeEnd(prefix)),
    });
    if (known !== null)
      this.#isRolledBack =
        isRolledBack(known, this.#findState(response, known)) ||
        (this.#isRolledBack && !(await this.#isInHistory(known)));
    this.#requireNoRollback();
    // A snapshot that has the latest state lacks only reports, which the members send again.
    if (Number(response.header.revision) < this.#revisionTracker.revision) this.#revisionTracker.reset();
    else if (nextStep === 'resume') return;
    this.#keyCache.applySnapshot(response.kvs ?? [], this.#revisionTracker.revision === 0);
    this.#recordReceivedRevision(Number(response.header.revision));
  }

  /**
   * Returns true if etcd's history has this state. After a rollback, a higher revision alone may be a change of the
   * outdated state. Throws `EtcdError`, also if the revision was compacted.
   */
  async #isInHistory({ revision }: VersionedState): Promise<boolean> {
    const isKeyAtRevision = async (at: number): Promise<boolean> => {
      const { kvs } = await this.#gateway.call<RangeResponse>('kv/range', {
        key: toBase64(this.#stateKey),
        revision: String(at),
      });
      return Number(kvs?.[0]?.mod_revision) === revision;
    };
    // Revision 0 means the newest, which no compaction removes.
    return revision === COPY_REVISION || (await isKeyAtRevision(0)) || (await isKeyAtRevision(revision));
  }

  /** A running process continues with the `known` state if the stored one is unreadable. A starting process throws. */
  #findState({ kvs = [] }: RangeResponse, known: VersionedState): VersionedState | null {
    const keyValue = kvs.find(({ key }) => key === toBase64(this.#stateKey));
    try {
      return keyValue ? this.#keyCache.decodeState(keyValue) : null;
    } catch (error) {
      if (known.revision === COPY_REVISION) throw error;
      return known;
    }
  }

  #applyEvents(events: readonly EtcdKeyEvent[], revision: number): void {
    if (this.#closed) return;
    for (const event of events) this.#keyCache.applyEvent(event);
    this.#recordReceivedRevision(revision);
  }

  #recordReceivedRevision(revision: number): void {
    this.#receivedAtMs = monotonicMs();
    this.#revisionTracker.advance(revision);
  }
}

/** The watch is connected but too far behind. */
class WatchLagError extends Error {
  override readonly name = 'WatchLag';
}
