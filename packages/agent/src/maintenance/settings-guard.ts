// Keeps the settings that Understudy manages in force on the local server, and reports while they are not.

import type { ClusterState, MemberId, MemberReport, ServerReport } from '@understudy/core/cluster';
import { areSynchronousNamesSafe } from '@understudy/core/failover';
import { monotonicMs, sleep, syncTree } from '@understudy/os';
import { realpath } from '@understudy/os/fs';
import { STAT_ACTIVITY_SQL } from '@understudy/postgres/client';
import { findSettingDeviations, planFileRepairs, readUnsafeCommitDefaults } from '@understudy/postgres/config';
import type { PostgresServer, ServerObservation } from '@understudy/postgres/instance';
import type { ServerMonitor } from '../monitoring/server-monitor.ts';
import { PeriodicTask } from './periodic-task.ts';

const INTERVAL_MS = 2000;
/** Idle mode begins a second after the last write, so it does not postpone the read that follows an ALTER ROLE. */
const DEFAULTS_INTERVAL_MS = 1000;
const QUERY_TIMEOUT_MS = 5000;
/** A file is repaired only if it has not changed for this long, because its editor may not have finished writing. */
const SETTLE_MS = 200;
const MAX_CAUSES = 5;

export interface SettingsGuardDependencies {
  readonly member: MemberId;
  readonly server: PostgresServer;
  readonly monitor: ServerMonitor;
  readonly store: { readonly state: ClusterState | null };
  readonly maintenanceClock: () => number;
}

export class SettingsGuard {
  readonly #deps: SettingsGuardDependencies;
  readonly #onRestored: (items: readonly string[]) => void;
  readonly #task: PeriodicTask;
  readonly #defaultsTask: PeriodicTask;
  #unsafeDefaults = '';
  /** The settings that were seen to be unsafe, and whose effects may not be over. */
  readonly #unsafe = new Set<string>();
  /** The start of the last observation without them, and when they were found repaired (monotonic clock). */
  #safeAtMs = 0;
  #repairedAtMs: number | null = null;
  #observation: ServerObservation | null = null;
  #unsafeInForce: readonly string[] = [];
  /** The deviations of the last check. One counts when it is found twice in a row, which a planned change is not. */
  #suspected: readonly string[] = [];
  #causes: readonly string[] = [];

  constructor(deps: SettingsGuardDependencies, onRestored: (items: readonly string[]) => void) {
    this.#deps = deps;
    this.#onRestored = onRestored;
    // A second look at a deviation does not wait for the slow clock of idle mode.
    const now = (): number => (this.#suspected.length > 0 ? monotonicMs() : deps.maintenanceClock());
    this.#task = new PeriodicTask(INTERVAL_MS, now);
    this.#defaultsTask = new PeriodicTask(DEFAULTS_INTERVAL_MS, deps.maintenanceClock);
  }

  /** The cause for the alarm, or null. */
  get problem(): string | null {
    const unsafe = this.#unsafe.size > 0 ? [`Commits are at risk because of ${[...this.#unsafe].join(', ')}`] : [];
    return [...unsafe, ...new Set(this.#causes)].slice(0, MAX_CAUSES).join('; ') || null;
  }

  /** Takes in the latest observation, and returns the fields for the member's report. */
  update(server: ServerReport): Pick<MemberReport, 'unsafeSettings' | 'unsafeCommitDefaults'> {
    // The findings of the last check say nothing about the next postmaster.
    if (server.kind === 'stopped' || server.kind === 'starting') this.#causes = [];
    this.#recordObservation();
    const suspects = (server.kind === 'stopped' && server.suspectSettings) || [];
    const unsafeSettings = [...new Set([...this.#unsafe, ...suspects])];
    return {
      ...(unsafeSettings.length > 0 && { unsafeSettings }),
      ...(this.#unsafeDefaults !== '' && { unsafeCommitDefaults: this.#unsafeDefaults }),
    };
  }

  /** Reads the defaults of roles and databases. Resolves to undefined if that was not due. Throws connection errors. */
  readDefaultsIfDue(): Promise<null | undefined> {
    return this.#defaultsTask.runIfDue(async () => {
      this.#unsafeDefaults = await this.#deps.server.withMaintenanceConnection(
        QUERY_TIMEOUT_MS,
        readUnsafeCommitDefaults,
      );
      return null;
    });
  }

  #recordObservation(): void {
    const { monitor, store, member } = this.#deps;
    const { observation } = monitor;
    // An old observation must not be compared with a newer rule.
    if (observation === null || observation === this.#observation) return;
    // The settings of a former primary say nothing about the replica that it has become.
    if (
      observation.kind === 'replica' &&
      this.#observation?.kind === 'primary' &&
      store.state?.rule?.primary !== member
    )
      this.#unsafe.clear();
    this.#observation = observation;
    const rule = store.state?.rule;
    const hasUnsafeNames =
      observation.kind === 'primary' &&
      rule?.primary === member &&
      rule.timeline === observation.timeline &&
      !areSynchronousNamesSafe(rule, observation.synchronousNames);
    const names = [...(observation.unsafeSettings ?? []), ...(hasUnsafeNames ? ['synchronous_standby_names'] : [])];
    if (names.join() !== this.#unsafeInForce.join()) this.#task.markDue();
    this.#unsafeInForce = names;
    for (const name of names) this.#unsafe.add(name);
    if (this.#unsafe.size === 0) this.#safeAtMs = monitor.validAsOfMs;
    this.#repairedAtMs = names.length > 0 ? null : (this.#repairedAtMs ?? monotonicMs());
  }

  /** Repairs and checks a running server. Resolves to undefined if that was not due. Throws connection errors. */
  runIfDue(): Promise<null | undefined> {
    return this.#task.runIfDue(async () => {
      const { server } = this.#deps;
      const errors = await this.#repairFiles().catch((error: Error) => [error.message]);
      const deviations = await server.withMaintenanceConnection(QUERY_TIMEOUT_MS, connection =>
        findSettingDeviations(connection, server.spec),
      );
      const lasting = deviations.filter(({ description }) => this.#suspected.includes(description));
      this.#suspected = deviations.map(({ description }) => description);
      // A value that a default of the agent's role hides is read again only at a reload.
      const isHidden = deviations.length === 0 && this.#unsafeInForce.includes('synchronous_commit');
      // The failover logic gets the time to change the standbys' names in its own safe order.
      const due = this.#suspected.some(each => each.startsWith('synchronous_standby_names')) ? lasting : deviations;
      if (this.#mayRepair && (isHidden || due.some(({ needsReload }) => needsReload))) server.reload();
      this.#causes = [...errors, ...lasting.map(({ description }) => description), ...(await this.#endUnsafePeriod())];
      return null;
    });
  }

  get #mayRepair(): boolean {
    const { store, server } = this.#deps;
    return store.state?.paused === null && server.pid !== null;
  }

  /** Returns the errors of the repairs that failed. */
  async #repairFiles(): Promise<readonly string[]> {
    const { server, monitor } = this.#deps;
    const { pid } = server;
    const found = this.#mayRepair ? await planFileRepairs(server.spec) : [];
    if (found.length === 0) return [];
    await sleep(SETTLE_MS);
    // The repair removes the evidence: a backend reads the files not at a reload, but at its next query after that.
    await monitor.observeAfterChange();
    this.#recordObservation();
    const restored: string[] = [];
    const errors: string[] = [];
    for (const { description, text, apply } of await planFileRepairs(server.spec))
      if (this.#mayRepair && server.pid === pid && found.some(each => each.text === text))
        await apply().then(
          () => restored.push(description),
          (error: NodeJS.ErrnoException) =>
            errors.push(`${description} could not be restored (${error.code ?? error.message})`),
        );
    if (restored.length === 0) return errors;
    this.#onRestored(restored);
    // The failover logic sets the standbys' names itself, and verifies that commits wait again.
    if (server.pid === pid && !this.#unsafeInForce.includes('synchronous_standby_names')) server.reload();
    return errors;
  }

  /** Forgets the unsafe settings once their effects are over. Returns what an operator could do to get there. */
  async #endUnsafePeriod(): Promise<readonly string[]> {
    const { server, store, member } = this.#deps;
    const { rule, standby } = store.state ?? {};
    const repairedAtMs = this.#repairedAtMs;
    if (this.#unsafe.size === 0 || repairedAtMs === null) return [];
    const isRecorded = rule?.protectionGap !== undefined && rule.protectionGap.endLsn === undefined;
    if (rule?.primary === member && !standby && !isRecorded) return [];
    const pids = this.#observation?.kind === 'primary' ? await this.#listUnsafeStatements(repairedAtMs) : [];
    if (pids.length > 0) return [`statements that began before the repair still run (process ${pids.join(', ')})`];
    // Turning fsync on does not flush what was written without it. The WAL may be on another file system.
    const { dataDirectory } = server.spec.paths;
    if (this.#unsafe.has('fsync'))
      for (const path of [dataDirectory, `${dataDirectory}/pg_wal`]) await syncTree(await realpath(path));
    if (this.#repairedAtMs === repairedAtMs) this.#unsafe.clear();
    return [];
  }

  /** A backend reloads its settings only between statements (PostgresMain in postgres.c). */
  async #listUnsafeStatements(repairedAtMs: number): Promise<readonly string[]> {
    const ago = (atMs: number): string => `pg_catalog.now() - interval '${Math.round(monotonicMs() - atMs)} ms'`;
    const [rows = []] = await this.#deps.server.withMaintenanceConnection(QUERY_TIMEOUT_MS, connection =>
      connection.query<'pid'>(`SELECT pid FROM ${STAT_ACTIVITY_SQL} WHERE backend_type = 'client backend' AND state = 'active'
        AND query_start BETWEEN ${this.#safeAtMs === 0 ? "'-infinity'" : ago(this.#safeAtMs)} AND ${ago(repairedAtMs)} ORDER BY pid LIMIT 10`),
    );
    return rows.map(({ pid }) => pid);
  }
}
