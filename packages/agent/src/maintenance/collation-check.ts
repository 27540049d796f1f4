// Reports the versions of the server's C library and ICU, and on a primary rebuilds the indexes that were built with
// others. core/src/cluster/collations.ts has the rules.

import { isDeepStrictEqual } from 'node:util';
import {
  type ClusterState,
  type CollationLibrary,
  type CollationVersions,
  type EventKind,
  findIndexVersions,
  type IndexCollations,
  listChangedLibraries,
  type MemberReport,
  MIXED_VERSIONS,
  type QuorumRule,
} from '@understudy/core/cluster';
import { type AgentView, getHighestTerm } from '@understudy/core/failover';
import { sleep } from '@understudy/os';
import type { Connection, QueryRow } from '@understudy/postgres/client';
import {
  type DatabaseCollation,
  describeCollationMismatches,
  hasChangedVersion,
  inspectCollations,
  listDatabases,
  type PostgresServer,
  readCollationVersions,
  rebuildCollationDependents,
} from '@understudy/postgres/instance';
import { recordRunVersion } from '../state/installed-binaries.ts';
import { runEach } from './failing-steps.ts';
import { PeriodicTask } from './periodic-task.ts';

const INTERVAL_MS = 10_000;
/** Each look into a database costs a connection, so it happens only this often unless its result is awaited. */
const VISIT_INTERVAL_MS = 300_000;
const QUERY_TIMEOUT_MS = 5000;
const RETRY_MS = 100;

export interface CollationCheckDependencies {
  readonly server: PostgresServer;
  /** A monotonic clock that runs slowly while the cluster is idle, for tasks that can be postponed. */
  readonly maintenanceClock: () => number;
  /** False if the operator has chosen to deal with the indexes. */
  readonly rebuildsIndexes: boolean;
  readonly store: {
    readonly state: ClusterState | null;
    submitChange(next: ClusterState, reason: string, inputs: Record<string, never>): Promise<void>;
  };
  readonly emit: (kind: EventKind, message: string) => void;
  readonly wake: () => void;
}

export class CollationCheck {
  readonly #deps: CollationCheckDependencies;
  readonly #onProblem: (description: string | null) => void;
  readonly #versionsTask: PeriodicTask;
  readonly #dataTask: PeriodicTask;
  #running: { readonly pid: number | null; readonly versions: CollationVersions } | null = null;
  /** The inputs of the check of the data. A change makes it due. */
  #situation = '';
  #used: readonly CollationLibrary[] | undefined;
  #nextVisitAtMs: number;
  /** The statements of a rebuild that a retry in the same situation need not repeat. */
  #done = new Set<string>();

  constructor(deps: CollationCheckDependencies, onProblem: (description: string | null) => void) {
    this.#deps = deps;
    this.#onProblem = onProblem;
    this.#versionsTask = new PeriodicTask(INTERVAL_MS, deps.maintenanceClock);
    this.#dataTask = new PeriodicTask(INTERVAL_MS, deps.maintenanceClock);
    this.#nextVisitAtMs = deps.maintenanceClock() + VISIT_INTERVAL_MS;
  }

  get reportFields(): Pick<MemberReport, 'collations' | 'usedLibraries'> {
    const running = this.#running;
    // The result for a stopped server is kept, so that a standby cluster can compare its replicas with it.
    if (running === null || running.pid !== (this.#deps.server.pid ?? running.pid)) return { collations: null };
    return { collations: running.versions, ...(this.#used && { usedLibraries: this.#used }) };
  }

  /** Asks the server for its versions, at once if it is new. Resolves to undefined if that was not due. */
  readVersionsIfDue({ serverVersion }: MemberReport): Promise<null | undefined> {
    const { pid, spec } = this.#deps.server;
    const isNew = this.#running?.pid !== pid;
    if (isNew) this.#versionsTask.markDue();
    return this.#versionsTask.runIfDue(async () => {
      this.#running = { pid, versions: await this.#query(readCollationVersions) };
      if (isNew) this.#deps.wake();
      if (isNew && serverVersion) await recordRunVersion(spec.paths.memberDirectory, serverVersion);
      return null;
    });
  }

  /** Compares the versions with those of the indexes, and acts on a difference. Resolves to undefined if not due. */
  async checkDataIfDue({ state, self, members }: AgentView, report: MemberReport): Promise<null | undefined> {
    const { rule, standby, paused, collations } = state;
    const own = report.collations;
    if (!own || !rule?.established) return undefined;
    const primary = members[rule.primary]?.report;
    if ((standby || !collations) && !primary?.collations) return undefined;
    const expected = findIndexVersions(state, report, primary);
    const changed = listChangedLibraries(state, report, primary);
    const isLeader = rule.primary === self;
    const mayWrite = isLeader && report.server.kind === 'primary' && !standby && !paused;
    const situation = JSON.stringify([report.postmasterPid, own, changed, mayWrite && rule.term]);
    if (situation !== this.#situation) {
      [this.#situation, this.#used, this.#done] = [situation, undefined, new Set()];
      if (changed.length > 0) this.#nextVisitAtMs = 0;
      this.#dataTask.markDue();
    }
    return await this.#dataTask.runIfDue(async () => {
      if (mayWrite && (changed.length > 0 || !collations)) {
        const rebuilds = changed.length > 0 && this.#deps.rebuildsIndexes;
        const rebuilt = rebuilds ? await this.#rebuild(rule, changed, expected) : undefined;
        await this.#record(rule.term, { ...expected, ...own, ...(rebuilt && { rebuilt }) });
        this.#nextVisitAtMs = 0;
      } else if (isLeader || changed.length > 0) await this.#visitIfDue(own, changed, mayWrite);
      else this.#onProblem(null);
      return null;
    });
  }

  #query<T>(use: (connection: Connection, major: number) => Promise<T>): Promise<T> {
    const { server } = this.#deps;
    return server.withMaintenanceConnection(QUERY_TIMEOUT_MS, each => use(each, server.spec.provider.version.major));
  }

  /** Finds the libraries in use, and the collations whose version in the catalog is not this server's. */
  async #visitIfDue(own: CollationVersions, changed: readonly CollationLibrary[], mayWrite: boolean): Promise<void> {
    const { server, maintenanceClock } = this.#deps;
    if (maintenanceClock() < this.#nextVisitAtMs) return;
    const situation = this.#situation;
    const found: DatabaseCollation[] = [];
    // A connection to a template would make CREATE DATABASE wait.
    const inspect = (row: QueryRow<'name'>) =>
      inspectCollations(server.endpoint, row, row['is_open'] === 't' && row['is_template'] === 'f');
    await runEach(await this.#query(listDatabases), async row => found.push(...(await inspect(row)))).catch(error => {
      if (situation !== this.#situation || changed.length === 0) throw error;
      this.#used = changed;
      this.#onProblem(`${changed.join(' or ')} may be in use, because a database cannot be checked: ${error.message}`);
      throw error;
    });
    if (situation !== this.#situation) return;
    const used = [...new Set(found.map(({ provider }) => provider))];
    const affected = changed.filter(name => used.includes(name));
    const problem =
      describeCollationMismatches(found) ??
      (affected.map(name => `${name} has version ${own[name]}`).join(', ') || null);
    this.#used = changed.length > 0 ? used : undefined;
    this.#onProblem(problem);
    // An operator's repair, or the first use of a library that differs, should show soon.
    const isAwaited = changed.length > 0 ? affected.length === 0 : problem !== null;
    this.#nextVisitAtMs = isAwaited ? 0 : maintenanceClock() + VISIT_INTERVAL_MS;
    // The locale was installed after initdb, so the agents' database has none whose version they could ask for.
    if (mayWrite && used.includes('libc') && !own.libc)
      await this.#query(connection => connection.query("SELECT pg_import_system_collations('pg_catalog')"));
  }

  /** Returns where the rebuild ended, or undefined if no index was affected. */
  async #rebuild(
    { term, timeline }: QuorumRule,
    changed: readonly CollationLibrary[],
    expected: CollationVersions,
  ): Promise<IndexCollations['rebuilt']> {
    const { server, emit } = this.#deps;
    const done = this.#done;
    const mixed = { ...expected, ...Object.fromEntries(changed.map(name => [name, MIXED_VERSIONS])) };
    const isAffected = (collation: DatabaseCollation): boolean =>
      changed.includes(collation.provider) &&
      (expected[collation.provider] !== undefined || hasChangedVersion(collation));
    try {
      for (const row of (await this.#query(listDatabases)).filter(({ is_open }) => is_open === 't')) {
        const affected = (await inspectCollations(server.endpoint, row, true)).filter(isAffected);
        if (affected.length === 0) continue;
        const dependents = affected.flatMap(collation => collation.dependents);
        if (dependents.length > 0) {
          this.#onProblem(`it is rebuilding the indexes of the database ${row['name']}`);
          await this.#record(term, mixed);
        }
        const endpoint = { ...server.endpoint, database: row.name };
        await rebuildCollationDependents(endpoint, server.spec.provider.version.major, changed, dependents, done);
      }
    } catch (error) {
      this.#onProblem(
        `${(error as Error).message}. Connect to this server directly, and correct the rows or drop the index`,
      );
      throw error;
    }
    this.#onProblem(null);
    if (done.size === 0) return undefined;
    emit(
      'indexes-rebuilt',
      `The primary has another version of ${changed.join(' and ')}, and has rebuilt its indexes on text.`,
    );
    const { lsn } = await this.#query(each => each.queryRow<'lsn'>('SELECT pg_current_wal_flush_lsn() AS lsn'));
    return { timeline, lsn };
  }

  /** Resolves when the state has these versions. Throws if the term or the server ends first. */
  async #record(term: number, collations: IndexCollations): Promise<void> {
    const { store, server } = this.#deps;
    const { pid } = server;
    for (; ; await sleep(RETRY_MS)) {
      const state = store.state!;
      if (isDeepStrictEqual(state.collations, collations)) return;
      if (getHighestTerm(state) !== term || server.pid !== pid) throw new Error('the primary has changed');
      await store.submitChange({ ...state, collations }, "The indexes' collation versions are recorded.", {});
    }
  }
}
