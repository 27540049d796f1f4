// The store of a single-machine cluster, which keeps the cluster state in a file.

import { dirname } from 'node:path';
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
import { describeParseError, parseClusterState } from '@understudy/core/schemas';
import { explainDeniedAccess, SerialQueue } from '@understudy/os';
import { readFile, rename, rm, stat, writeFile } from '@understudy/os/fs';
import { StoreCache } from './cache.ts';
import { writeFileDurably } from './durable-file.ts';

/**
 * A store backed by a file, which only the supervisor writes (with fsync). Compare-and-swap needs no file lock, because
 * every change goes through this object. Agents access the store over IPC through `RemoteStore`.
 */
export class EmbeddedStore implements Store {
  readonly #path: string;
  readonly #cache: StoreCache;
  readonly #writes = new SerialQueue();
  #closed = false;

  private constructor(path: string, versioned: VersionedState) {
    this.#path = path;
    this.#cache = new StoreCache(versioned);
  }

  /** Creates the state file, which must not exist yet. */
  static async create(path: string, state: ClusterState): Promise<EmbeddedStore> {
    if (await stat(path).catch(() => null)) throw new UnderstudyError('not-our-directory', { path });
    const store = new EmbeddedStore(path, { revision: 1, state });
    await writeFileDurably(path, formatStateFile(store.current));
    return store;
  }

  /** Opens an existing state file. Throws `state-corrupt` or `state-newer` without modifying it. */
  static async open(path: string): Promise<EmbeddedStore> {
    return new EmbeddedStore(path, await readStateFile(path));
  }

  /** The current state, from memory. */
  get current(): VersionedState {
    return this.#cache.state!;
  }

  read(): Promise<VersionedState> {
    return Promise.resolve(this.current);
  }

  compareAndSwap(expectedRevision: number, nextState: ClusterState): Promise<CompareAndSwapResult> {
    return this.#enqueue(async () => {
      if (this.current.revision !== expectedRevision) return { kind: 'conflict', current: this.current };
      return { kind: 'done', current: await this.#replace(nextState) };
    });
  }

  publishReport(report: MemberReport): Promise<void> {
    if (this.#closed) return Promise.reject(new Error('the store is closed'));
    this.#cache.applyReport(report);
    return Promise.resolve();
  }

  watch(listener: StoreListener): () => void {
    return this.#cache.watch(listener);
  }

  /** Rejects further writes and removes all listeners. Another process may then take over the file. */
  async close(): Promise<void> {
    this.#closed = true;
    this.#cache.close();
    await this.#writes.drain();
  }

  #enqueue<T>(write: () => Promise<T>): Promise<T> {
    return this.#closed ? Promise.reject(new Error('the store is closed')) : this.#writes.run(write);
  }

  async #replace(state: ClusterState): Promise<VersionedState> {
    const previous = this.current;
    const versioned = { revision: previous.revision + 1, state };
    const saved = this.#savePrevious(previous);
    await writeFileDurably(this.#path, formatStateFile(versioned)).finally(() => saved);
    this.#cache.applyState(versioned);
    return versioned;
  }

  /** Saves the previous state to a second file, as an aid for manual repair. The write is atomic but best-effort. */
  async #savePrevious(previous: VersionedState): Promise<void> {
    const tempPath = `${this.#path}.previous.new`;
    try {
      await writeFile(tempPath, formatStateFile(previous), { mode: 0o600 });
      await rename(tempPath, `${this.#path}.previous`);
    } catch {
      await rm(tempPath, { force: true }).catch(() => undefined);
    }
  }
}

const formatStateFile = (versioned: VersionedState): string => `${stringifyWithLsns(versioned)}\n`;

/** Reads and validates a state file. Throws `state-corrupt` or `state-newer`. */
export async function readStateFile(path: string): Promise<VersionedState> {
  let document: unknown;
  try {
    document = parseJsonWithLsns(await readFile(path, 'utf8'));
  } catch (error) {
    throw explainDeniedAccess(
      new UnderstudyError('state-corrupt', { path, why: (error as Error).message }, { cause: error }),
      dirname(path),
    );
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
    throw new UnderstudyError('state-corrupt', { path, why: describeParseError(error) }, { cause: error });
  }
}
