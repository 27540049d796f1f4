// The store of a single-machine cluster, which keeps the cluster state in a file.

import { existsSync, readFileSync, renameSync, rmSync, writeFileSync } from 'node:fs';
import {
  type ChangeResult,
  type ClusterState,
  decodeState,
  encodeState,
  type MemberReport,
  type Store,
  type StoreListener,
  UnderstudyError,
  type VersionedState,
} from '@understudy/core/cluster';
import { parseClusterState } from '@understudy/core/schemas';
import { writeDurably } from './durable-file.ts';
import { Heard } from './heard.ts';

/** A store in a file that only the supervisor writes, with fsync. Compare-and-swap is trivial because every change goes through this object. Agents access it over IPC through `RemoteStore`. */
export class EmbeddedStore implements Store {
  readonly #path: string;
  readonly #heard: Heard;
  #closed = false;

  private constructor(path: string, now: VersionedState) {
    this.#path = path;
    this.#heard = new Heard(now);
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
    return this.#heard.state!;
  }

  read(): Promise<VersionedState> {
    return Promise.resolve(this.current);
  }

  change(expectedRevision: number, next: ClusterState): Promise<ChangeResult> {
    if (this.#closed) return Promise.reject(new Error('the store is closed'));
    const before = this.current;
    if (before.revision !== expectedRevision) return Promise.resolve({ kind: 'conflict', now: before });
    const now = { revision: expectedRevision + 1, state: next };
    try {
      this.#write(now);
    } catch (error) {
      return Promise.reject(error);
    }
    setImmediate(() => this.#keepPrevious(before));
    this.#heard.hearState(now);
    return Promise.resolve({ kind: 'done', now });
  }

  report(report: MemberReport): Promise<void> {
    if (this.#closed) return Promise.reject(new Error('the store is closed'));
    this.#heard.hearReport(report);
    return Promise.resolve();
  }

  watch(listener: StoreListener): () => void {
    return this.#heard.watch(listener);
  }

  /** After this call, another process may take over the file. */
  close(): Promise<void> {
    this.#closed = true;
    this.#heard.close();
    return Promise.resolve();
  }

  #write(now: VersionedState): void {
    writeDurably(this.#path, `${encodeState(now)}\n`);
  }

  /** Keeps the previous state as an aid for manual repair. This is atomic but best-effort, and changes do not wait for it. */
  #keepPrevious(before: VersionedState): void {
    if (this.#closed) return;
    const aside = `${this.#path}.previous.new`;
    try {
      writeFileSync(aside, `${encodeState(before)}\n`, { mode: 0o600 });
      renameSync(aside, `${this.#path}.previous`);
    } catch {
      rmSync(aside, { force: true });
    }
  }
}

/** Reads and validates a state file. Throws `state-corrupt` or `state-newer`. */
export function readStateFile(path: string): VersionedState {
  let document: unknown;
  try {
    document = decodeState(readFileSync(path, 'utf8'));
  } catch (error) {
    throw new UnderstudyError('state-corrupt', { path, why: (error as Error).message }, { cause: error });
  }
  const { revision, state } = (document ?? {}) as { revision?: unknown; state?: { schema?: unknown } };
  if (typeof state?.schema === 'number' && state.schema > 1) throw new UnderstudyError('state-newer', { path, found: state.schema });
  if (typeof revision !== 'number' || !Number.isSafeInteger(revision) || revision < 1) {
    throw new UnderstudyError('state-corrupt', { path, why: 'it has no revision' });
  }
  try {
    return { revision, state: parseClusterState(state) };
  } catch (error) {
    throw new UnderstudyError('state-corrupt', { path, why: firstProblem(error) }, { cause: error });
  }
}

function firstProblem(error: unknown): string {
  const issue = (error as { issues?: { path: PropertyKey[]; message: string }[] }).issues?.[0];
  return issue ? `${issue.path.join('.') || 'the document'}: ${issue.message}` : String(error);
}
