// The local cache of the cluster's keys in etcd, kept up to date by an etcd watch.

import { type ClusterState, UnderstudyError, type VersionedState } from '@understudy/core/cluster';
import { describeParseError, parseClusterState, parseMemberReport } from '@understudy/core/schemas';
import * as z from 'zod';
import { StoreCache } from '../cache.ts';
import { notifyListeners } from '../listeners.ts';
import { decodeEtcdValue, type EtcdKeyValue, fromBase64, type WriteId } from './values.ts';
import type { EtcdKeyEvent } from './watch.ts';

/** These bound the alarms, because a proxy chooses the names and contents of its keys. */
const MAX_UNREADABLE_KEYS = 100;
const MAX_CAUSE_LENGTH = 300;

const storedStateSchema = z.object({ state: z.looseObject({ schema: z.number() }) });
const broadcastsSchema = z.array(z.unknown());

/**
 * A message that a process publishes to the cluster's other processes through etcd, under a topic. `from` identifies
 * the publisher. `content` is null once the publishing process has exited.
 */
export interface TopicMessage {
  readonly topic: string;
  readonly from: string;
  readonly content: unknown;
}

/** A listener parses the content of its topics. If it throws, the message's key counts as unreadable. */
export type TopicMessageListener = (topicMessage: TopicMessage) => void;

/** The value of the state key. `change` is a unique ID of the write that produced it. */
export interface StoredState {
  readonly change: string;
  readonly state: ClusterState;
}

/**
 * Caches the cluster's keys and notifies listeners of changes. The keys below the prefix are:
 * - `state`: the cluster state.
 * - `members/ID`: a member's report.
 * - `notices/TOPIC/FROM`: a publisher's latest message on a topic.
 * - `news/FROM`: a publisher's broadcasts, which are delivered once and not cached.
 */
export class EtcdKeyCache {
  readonly cache: StoreCache = new StoreCache(null);
  readonly #prefix: string;
  readonly #topicMessages = new Map<string, TopicMessage>();
  readonly #listeners = new Set<TopicMessageListener>();
  /** The writer ID and sequence number of each key's latest value, used to ignore puts that arrive out of order. */
  readonly #lastWriteByKey = new Map<string, WriteId>();
  /** The members whose reports have expired while they had to be kept, or null if reports are not being kept. */
  #expiredReports: Set<string> | null = null;
  readonly #unreadable = new Map<string, string>();
  #stateError: UnderstudyError | null = null;

  constructor(prefix: string) {
    this.#prefix = prefix;
  }

  /** The keys below the prefix whose latest value does not fit its schema. */
  get unreadableKeys(): readonly (readonly [key: string, why: string])[] {
    return [...this.#unreadable];
  }

  /** Set while etcd holds an unreadable state, so that the cached one is outdated. */
  get stateError(): UnderstudyError | null {
    return this.#stateError;
  }

  /**
   * Calls the listener with every cached topic message and then with each new one. Returns a function that
   * unsubscribes.
   */
  watchTopicMessages(listener: TopicMessageListener): () => void {
    this.#listeners.add(listener);
    for (const [relativeKey, topicMessage] of this.#topicMessages) {
      try {
        listener(topicMessage);
      } catch (error) {
        this.#recordUnreadable(relativeKey, error);
      }
    }
    return () => this.#listeners.delete(listener);
  }

  /**
   * Keeps reports beyond their expiry, until `dropExpiredReports`. While etcd takes no writes, an expiry says nothing
   * about the member, and a router that starts needs the last reports.
   */
  keepExpiredReports(): void {
    this.#expiredReports ??= new Set();
  }

  dropExpiredReports(): void {
    for (const id of this.#expiredReports ?? []) this.cache.removeReport(id);
    this.#expiredReports = null;
  }

  /** Removes all listeners. */
  close(): void {
    this.cache.close();
    this.#listeners.clear();
  }

  /**
   * Replaces the cache with a full listing of the keys. In the first listing, broadcasts are skipped, because they were
   * sent before this process started watching.
   */
  applySnapshot(keyValues: readonly EtcdKeyValue[], isFirstSnapshot: boolean): void {
    const presentKeys = new Set(keyValues.map(keyValue => this.#relativeKey(keyValue)));
    const removed = [
      ...[...this.cache.reportedMemberIds].map(id => `members/${id}`),
      ...this.#topicMessages.keys(),
      ...this.#unreadable.keys(),
    ].filter(relativeKey => !presentKeys.has(relativeKey));
    for (const relativeKey of removed) this.#remove(relativeKey);
    for (const keyValue of keyValues) this.applyEvent({ keyValue, deleted: false }, isFirstSnapshot);
  }

  /**
   * Applies one watch event. A value that cannot be parsed is listed in `unreadableKeys` until it is replaced or
   * deleted. Throws like `decodeState` only if the state is unreadable and none is cached yet.
   */
  applyEvent({ keyValue, deleted }: EtcdKeyEvent, skipsBroadcasts: boolean = false): void {
    const relativeKey = this.#relativeKey(keyValue);
    if (deleted) return this.#remove(relativeKey);
    // A newer version may have keys of other kinds.
    if (!/^(state$|members\/|notices\/|news\/)/.test(relativeKey)) return;
    try {
      if (relativeKey === 'state') {
        this.cache.applyState(this.decodeState(keyValue));
        this.#stateError = null;
      } else {
        const { stamp, content } = decodeEtcdValue(keyValue.value ?? '');
        const previous = this.#lastWriteByKey.get(relativeKey);
        if (previous?.by === stamp.by && previous.n >= stamp.n) return;
        this.#lastWriteByKey.set(relativeKey, stamp);
        if (!(skipsBroadcasts && relativeKey.startsWith('news/'))) this.#applyContent(relativeKey, content);
      }
      this.#unreadable.delete(relativeKey);
    } catch (error) {
      if (relativeKey === 'state' && error instanceof UnderstudyError) {
        if (this.cache.state === null) throw error;
        this.#stateError = error;
      }
      this.#recordUnreadable(relativeKey, error);
      if (relativeKey.startsWith('members/')) this.cache.applyUnreadableReport(relativeKey.slice('members/'.length));
    }
  }

  /** Decodes the state key. Throws `state-newer` or `format-unknown`. */
  decodeState(keyValue: EtcdKeyValue): VersionedState {
    const path = `${this.#prefix}state`;
    try {
      const { state } = storedStateSchema.parse(decodeEtcdValue(keyValue.value ?? '').content);
      if (state.schema > 1) throw new UnderstudyError('state-newer', { path, found: state.schema });
      return { revision: Number(keyValue.mod_revision), state: parseClusterState(state) };
    } catch (error) {
      if (error instanceof UnderstudyError) throw error;
      throw new UnderstudyError('format-unknown', { what: path, why: describeParseError(error) }, { cause: error });
    }
  }

  #recordUnreadable(relativeKey: string, error: unknown): void {
    const why = describeParseError(error).slice(0, MAX_CAUSE_LENGTH);
    if (!this.#unreadable.has(relativeKey)) {
      if (this.#unreadable.size >= MAX_UNREADABLE_KEYS) return;
      process.stderr.write(`the store holds something unreadable under ${relativeKey}: ${why}\n`);
    }
    this.#unreadable.set(relativeKey, why);
  }

  #relativeKey({ key }: EtcdKeyValue): string {
    return fromBase64(key).slice(this.#prefix.length);
  }

  #applyContent(relativeKey: string, content: unknown): void {
    const [kind, topic, from] = relativeKey.split('/') as [string, string | undefined, string | undefined];
    if (kind === 'members') {
      this.#expiredReports?.delete(topic!);
      this.cache.applyReport(parseMemberReport(content));
    } else if (kind === 'notices' && topic !== undefined && from !== undefined) {
      const topicMessage = { topic, from, content };
      this.#topicMessages.set(relativeKey, topicMessage);
      this.#deliver([topicMessage]);
    } else if (kind === 'news' && topic !== undefined)
      this.#deliver(broadcastsSchema.parse(content).map(payload => ({ topic: 'news', from: topic, content: payload })));
  }

  /** Gives every message to every listener, and then throws the first of their errors. */
  #deliver(topicMessages: readonly TopicMessage[]): void {
    const errors: unknown[] = [];
    for (const topicMessage of topicMessages)
      for (const listener of this.#listeners) {
        try {
          listener(topicMessage);
        } catch (error) {
          errors.push(error);
        }
      }
    if (errors.length > 0) throw errors[0];
  }

  #remove(relativeKey: string): void {
    this.#unreadable.delete(relativeKey);
    if (relativeKey.startsWith('members/')) {
      const id = relativeKey.slice('members/'.length);
      if (this.#expiredReports) this.#expiredReports.add(id);
      else this.cache.removeReport(id);
    }
    const topicMessage = this.#topicMessages.get(relativeKey);
    if (topicMessage && this.#topicMessages.delete(relativeKey))
      notifyListeners(this.#listeners, listener => listener({ ...topicMessage, content: null }));
  }
}
