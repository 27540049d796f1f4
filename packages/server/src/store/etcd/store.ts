// The store of a multi-machine cluster, backed by etcd.
//
// One key holds the cluster state, and changes are compare-and-swap transactions on its `mod_revision`. Each member writes its report to a key of its own, under a lease. A single watch on the prefix feeds all listeners.
//
// A report counts as stored only once it has come back through that watch. By then the process has also received everything that others wrote earlier, so a delayed watch cannot make another member appear unresponsive.

import { randomUUID } from 'node:crypto';
import { setTimeout as pause } from 'node:timers/promises';
import {
  type ChangeResult,
  type ClusterState,
  type MemberReport,
  type Store,
  type StoreListener,
  type VersionedState,
} from '@understudy/core/cluster';
import { EtcdError, EtcdGateway, type EtcdOptions, type EtcdStream, type EtcdTls } from './gateway.ts';
import { KnownKeys, type NoticeListener, type StateContent } from './known.ts';
import { EtcdLease } from './lease.ts';
import { Outbox } from './outbox.ts';
import { WatchProgress } from './progress.ts';
import { decodeValue, encodeValue, prefixEnd, type RawPair, type Stamp, toBase64 } from './values.ts';
import { type KeyEvent, watchPrefix } from './watch.ts';

/** A process's leased keys are deleted this many seconds after it has exited. */
const LEASE_TTL_S = 5;
/** A watch that has not delivered this process's write within this many attempt timeouts is considered stuck, for example on a partitioned node, and is replaced. */
const WATCH_LAG_ATTEMPTS = 2;
/** How often etcd's member list is refreshed. */
const ENDPOINTS_INTERVAL_MS = 30_000;
const FIRST_RETRY_MS = 50;
/** The backoff stays short, because nodes reject requests until they have elected a new leader and a failover may be waiting. */
const LAST_RETRY_MS = 250;
/** Maximum number of broadcasts that are queued while etcd is unreachable. */
const NEWS_LIMIT = 1000;

const monotonicMs = (): number => performance.now();

export interface EtcdStoreOptions extends EtcdOptions {
  /** Prefix of all the cluster's keys. It ends with a slash. */
  readonly prefix: string;
}

type Initial = () => ClusterState | Promise<ClusterState>;

interface RangeAnswer {
  readonly header: { readonly revision: string };
  readonly kvs?: readonly RawPair[];
}

interface TxnAnswer {
  readonly header: { readonly revision: string };
  readonly succeeded?: boolean;
  readonly responses?: readonly { readonly response_range?: { readonly kvs?: readonly RawPair[] } }[];
}

/** Implements `Store` on etcd, and adds notices and broadcasts between processes. */
export class EtcdStore implements Store {
  readonly #options: EtcdStoreOptions;
  readonly #gateway: EtcdGateway;
  readonly #lease: EtcdLease;
  readonly #known: KnownKeys;
  readonly #progress = new WatchProgress();
  readonly #outboxes = new Map<string, Outbox<unknown>>();
  readonly #life = randomUUID();
  #count = 0;
  #stream: EtcdStream | null = null;
  #news: unknown[] = [];
  #endpointsAtMs = Number.NEGATIVE_INFINITY;
  #contactAtMs = Number.NEGATIVE_INFINITY;
  #heardAtMs = Number.NEGATIVE_INFINITY;
  #closed = false;

  private constructor(options: EtcdStoreOptions) {
    this.#options = options;
    this.#gateway = new EtcdGateway(options);
    this.#known = new KnownKeys(options.prefix);
    this.#lease = new EtcdLease(this.#gateway, LEASE_TTL_S, monotonicMs);
  }

  /**
   * Opens the store. If it has no state yet, writes the one from `initial`; of several concurrent callers, one wins. Returns null if there is no state and `initial` is null.
   *
   * @throws `EtcdError`, `state-newer`
   */
  static async open(options: EtcdStoreOptions, initial: Initial): Promise<EtcdStore>;
  static async open(options: EtcdStoreOptions, initial: Initial | null): Promise<EtcdStore | null>;
  static async open(options: EtcdStoreOptions, initial: Initial | null): Promise<EtcdStore | null> {
    const store = new EtcdStore(options);
    try {
      await store.#readAll();
      if (store.#known.heard.state === null) {
        if (!initial) {
          await store.close();
          return null;
        }
        await store.#swap(0, await initial());
        await store.#readAll();
      }
      void store.#follow();
      return store;
    } catch (error) {
      await store.close();
      throw error;
    }
  }

  /** The latest state that has been received. */
  get current(): VersionedState {
    return this.#known.heard.state!;
  }

  /** The send time (monotonic clock) of the latest write that came back through the watch. Everything written before it has been received. */
  get contactAtMs(): number {
    return this.#contactAtMs;
  }

  /** When anything was last received from etcd (monotonic clock). */
  get heardAtMs(): number {
    return Math.max(this.#heardAtMs, this.#contactAtMs);
  }

  /** See `EtcdGateway.useTls`. */
  async useTls(tls: EtcdTls): Promise<void> {
    await this.#gateway.useTls(tls);
  }

  async read(): Promise<VersionedState> {
    const { kvs } = await this.#gateway.call<RangeAnswer>('kv/range', { key: toBase64(this.#stateKey) });
    const now = kvs?.[0] ? this.#known.readState(kvs[0]) : null;
    if (!now) throw new Error('the state of the cluster is gone from the store');
    this.#known.heard.hearState(now);
    return now;
  }

  async change(expectedRevision: number, next: ClusterState): Promise<ChangeResult> {
    if (this.#closed) throw new Error('the store is closed');
    const result = await this.#swap(expectedRevision, next);
    this.#known.heard.hearState(result.now);
    return result;
  }

  async report(report: MemberReport): Promise<void> {
    await this.#put(`members/${report.id}`, report);
  }

  /** Publishes a notice, which stays until this process replaces it or exits. */
  async notify(topic: string, from: string, content: unknown): Promise<void> {
    await this.#put(`notices/${topic}/${from}`, content);
  }

  /** Sends a message once to all processes that are currently watching. Processes that start later do not receive it. While etcd is unreachable, the latest messages are queued. */
  tell(from: string, news: unknown): void {
    this.#news.push(news);
    if (this.#news.length > NEWS_LIMIT) this.#news.shift();
    if (this.#news.length === 1) void this.#sendNews(from);
  }

  watch(listener: StoreListener): () => void {
    return this.#known.heard.watch(listener);
  }

  /** See `EtcdKeyCache.watchNotices`. */
  watchNotices(listener: NoticeListener): () => void {
    return this.#known.watchNotices(listener);
  }

  async close(): Promise<void> {
    if (this.#closed) return;
    this.#closed = true;
    this.#known.close();
    this.#stream?.close(new Error('the store is closed'));
    await this.#lease.revoke().catch(() => undefined);
    this.#gateway.close();
  }

  get #stateKey(): string {
    return `${this.#options.prefix}state`;
  }

  /** Replaces the state if its revision matches. An attempt whose response was lost may have taken effect, or may still do so. Each change therefore carries a unique ID, by which a retry that fails the comparison recognizes its own earlier write. */
  async #swap(expectedRevision: number, state: ClusterState): Promise<ChangeResult> {
    const key = toBase64(this.#stateKey);
    const content: StateContent = { change: randomUUID(), state };
    const answer = await this.#gateway.call<TxnAnswer>('kv/txn', {
      compare: [{ key, target: 'MOD', result: 'EQUAL', mod_revision: String(expectedRevision) }],
      success: [{ request_put: { key, value: encodeValue({ stamp: this.#stamp(), content }) } }],
      failure: [{ request_range: { key } }],
    });
    if (answer.succeeded) return { kind: 'done', now: { revision: Number(answer.header.revision), state } };
    const pair = answer.responses?.[0]?.response_range?.kvs?.[0];
    if (!pair) throw new Error('the state of the cluster is gone from the store');
    const now = this.#known.readState(pair);
    return { kind: (decodeValue(pair.value ?? '').content as StateContent).change === content.change ? 'done' : 'conflict', now };
  }

  /** Writes a value under the lease and waits until the watch has delivered it. */
  #put(name: string, content: unknown): Promise<void> {
    if (this.#closed) return Promise.reject(new Error('the store is closed'));
    let outbox = this.#outboxes.get(name);
    if (!outbox) {
      outbox = new Outbox<unknown>(value => this.#write(name, value));
      this.#outboxes.set(name, outbox);
    }
    return outbox.put(content);
  }

  async #write(name: string, content: unknown): Promise<void> {
    const sentAtMs = monotonicMs();
    const value = encodeValue({ stamp: this.#stamp(), content });
    const key = toBase64(`${this.#options.prefix}${name}`);
    const { header } = await this.#lease.with(lease =>
      this.#gateway.call<{ header: { revision: string } }>('kv/put', { key, value, lease }),
    );
    await this.#echo(Number(header.revision));
    this.#contactAtMs = Math.max(this.#contactAtMs, sentAtMs);
    if (sentAtMs - this.#endpointsAtMs > ENDPOINTS_INTERVAL_MS) this.#learnEndpoints(sentAtMs);
  }

  /** Runs in the background and ignores failures, because the known endpoints are sufficient for now. */
  #learnEndpoints(nowMs: number): void {
    this.#endpointsAtMs = nowMs;
    this.#gateway.learnEndpoints().catch(() => undefined);
  }

  /** Waits until the watch has reached the revision. On timeout, replaces the watch and throws `EtcdError`. */
  async #echo(revision: number): Promise<void> {
    const limitMs = this.#options.attemptMs * WATCH_LAG_ATTEMPTS;
    if (await this.#progress.reaches(revision, limitMs)) return;
    this.#stream?.close(new WatchLag(`the watch did not show revision ${revision} within ${limitMs} ms`));
    throw new EtcdError('unreachable', 'the watch of the store lags behind');
  }

  async #sendNews(from: string): Promise<void> {
    for (let retryMs = FIRST_RETRY_MS; !this.#closed && this.#news.length > 0; ) {
      const sent = [...this.#news];
      try {
        await this.#put(`news/${from}`, sent);
        this.#news = this.#news.filter(each => !sent.includes(each));
        retryMs = FIRST_RETRY_MS;
      } catch {
        await pause(retryMs);
        retryMs = Math.min(retryMs * 2, LAST_RETRY_MS);
      }
    }
  }

  #stamp(): Stamp {
    this.#count += 1;
    return { by: this.#life, n: this.#count };
  }

  /** Keeps a watch open until the store is closed. A new watch resumes after the last revision, or starts from a full read if that revision was compacted or the watch fell too far behind. etcd sends a lagging watch up to a thousand revisions in one message, which can exceed the size limit on every retry. */
  async #follow(): Promise<void> {
    let retryMs = FIRST_RETRY_MS;
    while (!this.#closed) {
      const { worked, next } = await this.#watchOnce();
      if (this.#closed) return;
      retryMs = worked ? FIRST_RETRY_MS : Math.min(retryMs * 2, LAST_RETRY_MS);
      await pause(retryMs);
      if (next === 'from-present') await this.#readAll().catch(() => undefined);
    }
  }

  /** Runs one watch on one node until it ends. */
  async #watchOnce(): Promise<{ worked: boolean; next: 'from-last' | 'from-present' }> {
    let worked = false;
    const { attemptMs, prefix } = this.#options;
    try {
      const { error, compacted } = await new Promise<{ error: Error; compacted: boolean }>((resolve, reject) => {
        watchPrefix(this.#gateway, prefix, this.#progress.revision + 1, attemptMs, {
          onEvents: (events, revision) => {
            worked = true;
            this.#hearEvents(events, revision);
          },
          onLost: (why, wasCompacted) => resolve({ error: why, compacted: wasCompacted }),
        }).then(stream => {
          this.#stream = stream;
          if (this.#closed) stream.close(new Error('the store is closed'));
        }, reject);
      });
      if (!compacted && this.#stream) this.#gateway.demote(this.#stream.endpoint);
      return { worked, next: worked && !compacted && !(error instanceof WatchLag) ? 'from-last' : 'from-present' };
    } catch {
      return { worked, next: 'from-last' };
    } finally {
      this.#stream = null;
    }
  }

  /** Reads all keys. This happens at startup and whenever a watch cannot resume. */
  async #readAll(): Promise<void> {
    const { prefix } = this.#options;
    const answer = await this.#gateway.call<RangeAnswer>('kv/range', { key: toBase64(prefix), range_end: toBase64(prefixEnd(prefix)) });
    this.#known.hearAll(answer.kvs ?? [], this.#progress.revision === 0);
    this.#advance(Number(answer.header.revision));
  }

  #hearEvents(events: readonly KeyEvent[], revision: number): void {
    if (this.#closed) return;
    for (const event of events) this.#known.hear(event);
    this.#advance(revision);
  }

  #advance(revision: number): void {
    this.#heardAtMs = monotonicMs();
    this.#progress.advance(revision);
  }
}

/** The watch is connected but too far behind. */
class WatchLag extends Error {
  override readonly name = 'WatchLag';
}
