// The store of a single-machine cluster, which keeps the cluster state in a file.

import { existsSync, readFileSync, renameSync, rmSync, writeFileSync } from 'node:fs';
import {
  type ClusterState,
  type CompareAndSwapResult,
  type MemberReport,
  parseJsonWithLsns,
  type Store,
  type StoreListener,
  stringifyWithLsns,
  UnderstudyError,
  type VersionedState,
} from '@understudy/core/cluster';
import { parseClusterState } from '@understudy/core/schemas';
import { StoreCache } from './cache.ts';
import { writeFileDurably } from './durable-file.ts';

/**
 * A store backed by a file, which only the supervisor writes (with fsync). Compare-and-swap needs no locking, because
 * every change goes through this object. Agents access the store over IPC through `RemoteStore`.
 */
export class EmbeddedStore implements Store {
  readonly #path: string;
  readonly #cache: StoreCache;
  #closed = false;

  private constructor(path: string, versioned: VersionedState) {
    this.#path = path;
    this.#cache = new StoreCache(versioned);
  }

  /** Creates the state file, which must not exist yet. */
  static create(path: string, state: ClusterState): EmbeddedStore {
    if (existsSync(path)) throw new UnderstudyError('not-our-directory', { path });
    const store = new EmbeddedStore(path, { revision: 1, state });
    store.#write(store.current);
    return store;
  }

  /** Opens an existing state file. Throws `state-corrupt` or `state-newer` without modifying it. */
  static open(path: string): EmbeddedStore {
    return new EmbeddedStore(path, readStateFile(path));
  }

  /** The current state, from memory. */
  get current(): VersionedState {
    return this.#cache.state!;
  }

  read(): Promise<VersionedState> {
    return Promise.resolve(this.current);
  }

  compareAndSwap(expectedRevision: number, nextState: ClusterState): Promise<CompareAndSwapResult> {
    if (this.#closed) return Promise.reject(new Error('the store is closed'));
    const previous = this.current;
    if (previous.revision !== expectedRevision) return Promise.resolve({ kind: 'conflict', current: previous });
    const versioned = { revision: expectedRevision + 1, state: nextState };
    try {
      this.#write(versioned);
    } catch (error) {
      return Promise.reject(error);
    }
    setImmediate(() => this.#savePrevious(previous));
    this.#cache.applyState(versioned);
    return Promise.resolve({ kind: 'done', current: versioned });
  }

  publishReport(report: MemberReport): Promise<void> {
    if (this.#closed) return Promise.reject(new Error('the store is closed'));
    this.#cache.applyReport(report);
    return Promise.resolve();
  }

  watch(listener: StoreListener): () => void {
    return this.#cache.watch(listener);
  }

  /** Forgets the members' reports, so that agents that start later do not take them for current ones. */
  forgetReports(): void {
    for (const id of this.#cache.reportedMemberIds) this.#cache.removeReport(id);
  }

  /** Rejects further writes and removes all listeners. Another process may then take over the file. */
  close(): Promise<void> {
    this.#closed = true;
    this.#cache.close();
    return Promise.resolve();
  }

  #write(versioned: VersionedState): void {
    writeFileDurably(this.#path, `${stringifyWithLsns(versioned)}\n`);
  }

  /**
   * Saves the previous state to a second file, as an aid for manual repair. The write is atomic but best-effort, and
   * `compareAndSwap` does not wait for it.
   */
  #savePrevious(previous: VersionedState): void {
    if (this.#closed) return;
    const tempPath = `${this.#path}.previous.new`;
    try {
      writeFileSync(tempPath, `${stringifyWithLsns(previous)}\n`, { mode: 0o600 });
      renameSync(tempPath, `${this.#path}.previous`);
    } catch {
      rmSync(tempPath, { force: true });
    }
  }
}

/** Reads and validates a state file. Throws `state-corrupt` or `state-newer`. */
export function readStateFile(path: string): VersionedState {
  let document: unknown;
  try {
    document = parseJsonWithLsns(readFileSync(path, 'utf8'));
  } catch (error) {
    throw new UnderstudyError('state-corrupt', { path, why: (error as Error).message }, { cause: error });
  }
  const { revision, state } = (document ?? {}) as { revision?: unknown; state?: { schema?: unknown } };
  if (typeof state?.schema === 'number' && state.schema > 1)
    throw new UnderstudyError('state-newer', { path, found: state.schema });
  if (typeof revision !== 'number' || !Number.isSafeInteger(revision) || revision < 1) {
    throw new UnderstudyError('state-corrupt', { path, why: 'it has no revision' });
  }
  try {
    return { revision, state: parseClusterState(state) };
  } catch (error) {
    throw new UnderstudyError('state-corrupt', { path, why: formatFirstIssue(error) }, { cause: error });
  }
}

function formatFirstIssue(error: unknown): string {
  const issue = (error as { issues?: { path: PropertyKey[]; message: string }[] }).issues?.[0];
  return issue ? `${issue.path.join('.') || 'the document'}: ${issue.message}` : String(error);
}
