// Finds the shared libraries that the primary's databases need, and those of them that this machine lacks.
// core/src/cluster/libraries.ts has the rules. In a standby cluster, the leader takes the primary's part.

import {
  type DatabaseVisit,
  formatLibraries,
  type MemberReport,
  selectDatabasesToVisit,
} from '@understudy/core/cluster';
import type { AgentView } from '@understudy/core/failover';
import { monotonicMs } from '@understudy/os';
import {
  findMissingNeededLibraries,
  listOpenDatabases,
  type PostgresServer,
  readFunctionLibraries,
  readPreloadedLibraries,
} from '@understudy/postgres/instance';
import { runEach } from './failing-steps.ts';
import { PeriodicTask } from './periodic-task.ts';

const INTERVAL_MS = 10_000;
const MAX_REVISITS_PER_ROUND = 20;
const QUERY_TIMEOUT_MS = 5000;
/** A backend may keep its statistics to itself for ten seconds, and for a minute if it meets lock contention. */
const STATISTICS_DELAY_MS = 70_000;
/** Each report of the primary carries the list. */
const MAX_LIBRARIES = 200;

export class LibraryCheck {
  readonly #server: PostgresServer;
  readonly #maintenanceClock: () => number;
  readonly #listTask: PeriodicTask;
  readonly #filesTask: PeriodicTask;
  /** The last visit of each database, by its OID. */
  #visits = new Map<string, DatabaseVisit & { readonly libraries: readonly string[] }>();
  #lastWrite: { readonly lsn: bigint | null; readonly atMs: number } | null = null;
  #listedAtMs = Number.NEGATIVE_INFINITY;
  /** The result of this member's own visits. Undefined on a replica, and until a new primary has made them. */
  #listed: readonly string[] | undefined;
  /** The last list of any primary. The agent keeps it during a failover. */
  #needed: readonly string[] = [];
  #missing: readonly string[] = [];

  constructor(server: PostgresServer, maintenanceClock: () => number) {
    this.#server = server;
    this.#maintenanceClock = maintenanceClock;
    this.#listTask = new PeriodicTask(INTERVAL_MS, maintenanceClock);
    this.#filesTask = new PeriodicTask(INTERVAL_MS, maintenanceClock);
  }

  get reportFields(): Pick<MemberReport, 'neededLibraries' | 'missingLibraries'> {
    return {
      ...(this.#listed && { neededLibraries: this.#listed }),
      ...(this.#missing.length > 0 && { missingLibraries: this.#missing }),
    };
  }

  /** On the primary, reads the libraries of the databases that have changed. Resolves to undefined if not due. */
  async listIfDue({ state, self }: AgentView, { server }: MemberReport): Promise<null | undefined> {
    if (state.rule?.primary !== self) {
      if (this.#lastWrite) [this.#visits, this.#listed, this.#lastWrite] = [new Map(), undefined, null];
      return undefined;
    }
    const lsn = server.kind === 'primary' ? server.flushLsn : server.kind === 'replica' ? server.replayLsn : null;
    if (this.#lastWrite?.lsn !== lsn) this.#lastWrite = { lsn, atMs: monotonicMs() };
    // The maintenance clock slows down a second after the last write, before the statistics may show that write.
    const sinceWriteMs = monotonicMs() - this.#lastWrite.atMs;
    if (sinceWriteMs < STATISTICS_DELAY_MS && monotonicMs() - this.#listedAtMs >= INTERVAL_MS) this.#listTask.markDue();
    return await this.#listTask.runIfDue(() => this.#list());
  }

  /** Resolves to the description of the missing libraries, to null if there are none, or to undefined if not due. */
  checkFilesIfDue({ state, members }: AgentView): Promise<string | null | undefined> {
    const needed = this.#listed ?? (state.rule && members[state.rule.primary]?.report?.neededLibraries) ?? this.#needed;
    if (needed.join() !== this.#needed.join()) this.#filesTask.markDue();
    this.#needed = needed;
    return this.#filesTask.runIfDue(async () => {
      this.#missing =
        needed.length === 0
          ? []
          : await this.#server.withMaintenanceConnection(QUERY_TIMEOUT_MS, connection =>
              findMissingNeededLibraries(connection, needed),
            );
      return this.#missing.length === 0 ? null : `PostgreSQL cannot find ${formatLibraries(this.#missing)}`;
    });
  }

  /** A database that cannot be read keeps its last result. Its error is thrown after the others have been read. */
  async #list(): Promise<null> {
    this.#listedAtMs = monotonicMs();
    const [server, visits] = [this.#server, this.#visits];
    const [databases, preloaded] = await server.withMaintenanceConnection(
      QUERY_TIMEOUT_MS,
      async connection => [await listOpenDatabases(connection), await readPreloadedLibraries(connection)] as const,
    );
    const oids = new Set(databases.map(({ oid }) => oid));
    for (const oid of visits.keys()) if (!oids.has(oid)) visits.delete(oid);
    const atMs = this.#maintenanceClock();
    const failure = await runEach(
      selectDatabasesToVisit(databases, visits, atMs, MAX_REVISITS_PER_ROUND),
      async database => {
        const { oid, activity } = database;
        if (visits !== this.#visits) return;
        visits.set(oid, { activity: null, atMs, libraries: visits.get(oid)?.libraries ?? [] });
        const libraries = await readFunctionLibraries(server.endpoint, database, QUERY_TIMEOUT_MS);
        visits.set(oid, { activity, atMs, libraries });
      },
    ).catch((error: Error) => error);
    // The member has become a replica in the meantime.
    if (visits !== this.#visits) return null;
    const names = [...new Set([...preloaded, ...[...visits.values()].flatMap(({ libraries }) => libraries)])].sort();
    this.#listed = names.slice(0, MAX_LIBRARIES);
    if (failure) throw failure;
    if (names.length > MAX_LIBRARIES) throw new Error(`only ${MAX_LIBRARIES} of ${names.length} libraries are checked`);
    return null;
  }
}
