// The local cache of the cluster's keys in etcd, kept up to date by an etcd watch.

import { type ClusterState, type MemberReport, UnderstudyError, type VersionedState } from '@understudy/core/cluster';
import { parseClusterState } from '@understudy/core/schemas';
import { StoreCache } from '../cache.ts';
import { notifyListeners } from '../listeners.ts';
import { decodeEtcdValue, type EtcdKeyValue, type EtcdValueEnvelope, fromBase64, type WriteId } from './values.ts';
import type { EtcdKeyEvent } from './watch.ts';

/**
 * A message that a process publishes to the cluster's other processes through etcd, under a topic. `from` identifies
 * the publisher. `content` is null once the publishing process has exited.
 */
export interface TopicMessage {
  readonly topic: string;
  readonly from: string;
  readonly content: unknown;
}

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

  constructor(prefix: string) {
    this.#prefix = prefix;
  }

  /**
   * Calls the listener with every cached topic message and then with each new one. Returns a function that
   * unsubscribes.
   */
  watchTopicMessages(listener: TopicMessageListener): () => void {
    this.#listeners.add(listener);
    for (const topicMessage of this.#topicMessages.values()) listener(topicMessage);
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
    ].filter(relativeKey => !presentKeys.has(relativeKey));
    for (const relativeKey of removed) this.#remove(relativeKey);
    for (const keyValue of keyValues) this.applyEvent({ keyValue, deleted: false }, isFirstSnapshot);
  }

  /**
   * Applies one watch event. A value that cannot be decoded is logged and ignored, so a running process continues with
   * the last readable state. Throws `state-newer` only if the state has a newer schema and no state is cached yet.
   */
  applyEvent({ keyValue, deleted }: EtcdKeyEvent, skipsBroadcasts: boolean = false): void {
    const relativeKey = this.#relativeKey(keyValue);
    try {
      if (deleted) this.#remove(relativeKey);
      else if (relativeKey === 'state') this.cache.applyState(this.decodeState(keyValue));
      else if (skipsBroadcasts && relativeKey.startsWith('news/'))
        this.#lastWriteByKey.set(relativeKey, decodeEtcdValue(keyValue.value ?? '').stamp);
      else this.#applyValue(relativeKey, decodeEtcdValue(keyValue.value ?? ''));
    } catch (error) {
      const isNewerSchema = error instanceof UnderstudyError;
      if (isNewerSchema && this.cache.state === null) throw error;
      const message = isNewerSchema
        ? `${error.message} ${error.action}`
        : `the store holds something unreadable under ${relativeKey}: ${(error as Error).message}`;
      process.stderr.write(`${message}\n`);
    }
  }

  /** Decodes the state key. Throws `state-newer` or `ZodError`. */
  decodeState(keyValue: EtcdKeyValue): VersionedState {
    const { state } = decodeEtcdValue(keyValue.value ?? '').content as { state: { schema?: unknown } };
    if (typeof state.schema === 'number' && state.schema > 1)
      throw new UnderstudyError('state-newer', { path: `${this.#prefix}state`, found: state.schema });
    return { revision: Number(keyValue.mod_revision), state: parseClusterState(state) };
  }

  #relativeKey({ key }: EtcdKeyValue): string {
    return fromBase64(key).slice(this.#prefix.length);
  }

  #applyValue(relativeKey: string, { stamp, content }: EtcdValueEnvelope<unknown>): void {
    const previous = this.#lastWriteByKey.get(relativeKey);
    if (previous?.by === stamp.by && previous.n >= stamp.n) return;
    this.#lastWriteByKey.set(relativeKey, stamp);
    const [kind, topic, from] = relativeKey.split('/') as [string, string | undefined, string | undefined];
    if (kind === 'members') {
      this.#expiredReports?.delete(topic!);
      this.cache.applyReport(content as MemberReport);
    } else if (kind === 'notices' && topic !== undefined && from !== undefined) {
      const topicMessage = { topic, from, content };
      this.#topicMessages.set(relativeKey, topicMessage);
      this.#notify(topicMessage);
    } else if (kind === 'news' && topic !== undefined)
      for (const payload of content as readonly unknown[])
        this.#notify({ topic: 'news', from: topic, content: payload });
  }

  #notify(topicMessage: TopicMessage): void {
    notifyListeners(this.#listeners, listener => listener(topicMessage));
  }

  #remove(relativeKey: string): void {
    if (relativeKey.startsWith('members/')) {
      const id = relativeKey.slice('members/'.length);
      if (this.#expiredReports) this.#expiredReports.add(id);
      else this.cache.removeReport(id);
    }
    const topicMessage = this.#topicMessages.get(relativeKey);
    if (topicMessage && this.#topicMessages.delete(relativeKey)) this.#notify({ ...topicMessage, content: null });
  }
}
