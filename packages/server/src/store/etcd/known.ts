// The local cache of the cluster's keys in etcd, kept up to date by the watch.

import { type ClusterState, type MemberReport, UnderstudyError, type VersionedState } from '@understudy/core/cluster';
import { parseClusterState } from '@understudy/core/schemas';
import { Heard } from '../heard.ts';
import { tellAll } from '../listeners.ts';
import { decodeValue, fromBase64, type RawPair, type Stamp, type Stamped } from './values.ts';
import type { KeyEvent } from './watch.ts';

/** A message that a router or a machine publishes through the store, other than a member report. `content` is null once the publishing process has exited. */
export interface Notice {
  readonly topic: string;
  readonly from: string;
  readonly content: unknown;
}

export type NoticeListener = (notice: Notice) => void;

/** The value of the state key. `change` is a unique ID of the write that produced it. */
export interface StateContent {
  readonly change: string;
  readonly state: ClusterState;
}

/** Caches the cluster's keys and notifies listeners of changes. The keys below the prefix are `state`, `members/ID` (reports), `notices/TOPIC/FROM`, and `news/FROM` (broadcasts, which are delivered once and not cached). */
export class KnownKeys {
  readonly heard: Heard = new Heard(null);
  readonly #prefix: string;
  readonly #notices = new Map<string, Notice>();
  readonly #listeners = new Set<NoticeListener>();
  /** The latest stamp of each key, used to ignore puts that arrive out of order. */
  readonly #stamps = new Map<string, Stamp>();

  constructor(prefix: string) {
    this.#prefix = prefix;
  }

  /** Calls the listener with every current notice and then with each new one. Returns a function that unsubscribes. */
  watchNotices(listener: NoticeListener): () => void {
    this.#listeners.add(listener);
    for (const notice of this.#notices.values()) listener(notice);
    return () => this.#listeners.delete(listener);
  }

  /** Removes all listeners. */
  close(): void {
    this.heard.close();
    this.#listeners.clear();
  }

  /** Replaces the cache with a full listing of the keys. In the first listing, broadcasts are skipped, because they were sent before this process started watching. */
  hearAll(pairs: readonly RawPair[], isFirst: boolean): void {
    const present = new Set(pairs.map(pair => this.#nameOf(pair)));
    const gone = [...[...this.heard.reporters].map(id => `members/${id}`), ...this.#notices.keys()].filter(name => !present.has(name));
    for (const name of gone) this.#forget(name);
    for (const pair of pairs) {
      const name = this.#nameOf(pair);
      if (isFirst && name.startsWith('news/')) this.#stamps.set(name, decodeValue(pair.value ?? '').stamp);
      else this.hear({ pair, deleted: false });
    }
  }

  /** Applies one watch event. A foreign or unreadable value is logged and ignored, so a running process continues with the last state that it could read. */
  hear({ pair, deleted }: KeyEvent): void {
    const name = this.#nameOf(pair);
    try {
      if (deleted) this.#forget(name);
      else if (name === 'state') this.heard.hearState(this.readState(pair));
      else this.#hearValue(name, decodeValue(pair.value ?? ''));
    } catch (error) {
      const isNewer = error instanceof UnderstudyError;
      if (isNewer && this.heard.state === null) throw error;
      const what = isNewer
        ? `${error.message} ${error.action}`
        : `the store holds something unreadable under ${name}: ${(error as Error).message}`;
      process.stderr.write(`${what}\n`);
    }
  }

  /** Decodes the state key. Throws `state-newer` or `ZodError`. */
  readState(pair: RawPair): VersionedState {
    const { state } = decodeValue(pair.value ?? '').content as { state: { schema?: unknown } };
    if (typeof state.schema === 'number' && state.schema > 1)
      throw new UnderstudyError('state-newer', { path: `${this.#prefix}state`, found: state.schema });
    return { revision: Number(pair.mod_revision), state: parseClusterState(state) };
  }

  #nameOf({ key }: RawPair): string {
    return fromBase64(key).slice(this.#prefix.length);
  }

  #hearValue(name: string, { stamp, content }: Stamped<unknown>): void {
    const known = this.#stamps.get(name);
    if (known?.by === stamp.by && known.n >= stamp.n) return;
    this.#stamps.set(name, stamp);
    const [kind, topic, from] = name.split('/') as [string, string | undefined, string | undefined];
    if (kind === 'members') this.heard.hearReport(content as MemberReport);
    else if (kind === 'notices' && topic !== undefined && from !== undefined) {
      const notice = { topic, from, content };
      this.#notices.set(name, notice);
      this.#tell(notice);
    } else if (kind === 'news' && topic !== undefined)
      for (const each of content as readonly unknown[]) this.#tell({ topic: 'news', from: topic, content: each });
  }

  #tell(notice: Notice): void {
    tellAll(this.#listeners, listener => listener(notice));
  }

  #forget(name: string): void {
    if (name.startsWith('members/')) this.heard.forgetReport(name.slice('members/'.length));
    const notice = this.#notices.get(name);
    if (notice && this.#notices.delete(name)) this.#tell({ ...notice, content: null });
  }
}
