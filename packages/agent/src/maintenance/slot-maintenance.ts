// Runs the steps of `planSlotMaintenance` on the local server, and reports logical slots that were lost.

import type { EventKind, Lsn, ReplicationSlot, UnsavedEvent } from '@understudy/core/cluster';
import {
  type AgentView,
  getActivePrimary,
  planSlotMaintenance,
  type SlotMaintenanceStep,
} from '@understudy/core/failover';
import { errnoOf, monotonicMs } from '@understudy/os';
import type { Connection } from '@understudy/postgres/client';
import { readFormerPrimarySlots, readLogicalSlotFiles, readOldestWalLsn } from '@understudy/postgres/formats';
import {
  dropSlot,
  enableSlotFailover,
  type PostgresServer,
  setSlotHorizon,
  signalSlotSyncWorker,
} from '@understudy/postgres/instance';
import { runEach } from './failing-steps.ts';
import { PeriodicTask } from './periodic-task.ts';

/** A run that finds nothing to do sends no query, because it uses the agent's last observation. */
const INTERVAL_MS = 500;
/** How often a replica lists its WAL files, and a primary reads the files of its logical slots. */
const FILES_INTERVAL_MS = 5000;
const QUERY_TIMEOUT_MS = 3000;

type Emit = (kind: EventKind, message: string, inputs?: UnsavedEvent['inputs']) => void;

/** The agent's background work on replication slots. */
export class SlotMaintenance {
  readonly #server: PostgresServer;
  readonly #emit: Emit;
  readonly #task: PeriodicTask;
  readonly #oldestWalTask: PeriodicTask;
  readonly #handoverTask: PeriodicTask;
  #idleSinceMs: ReadonlyMap<string, number> = new Map();
  /** The slots that the server had as a primary, read once for each postmaster. */
  #formerPrimarySlots: { readonly pid: number; readonly slots: ReadonlyMap<string, Lsn> } | null = null;
  /** The valid slots of other programs in the last report of a running primary. */
  #primarySlots: {
    readonly term: number;
    readonly logical: readonly string[];
    readonly physical: readonly string[];
  } | null = null;
  #confirmedLsns: ReadonlyMap<string, Lsn | null> = new Map();
  #oldestWalLsn: Lsn | null = null;

  constructor(server: PostgresServer, maintenanceClock: () => number, emit: Emit) {
    this.#server = server;
    this.#emit = emit;
    this.#task = new PeriodicTask(INTERVAL_MS, monotonicMs);
    this.#oldestWalTask = new PeriodicTask(FILES_INTERVAL_MS, maintenanceClock);
    this.#handoverTask = new PeriodicTask(FILES_INTERVAL_MS, monotonicMs);
  }

  /** The position from which the local replica's WAL is complete. Null if unknown, or if the server is no replica. */
  get oldestWalLsn(): Lsn | null {
    return this.#oldestWalLsn;
  }

  /**
   * Must be called in every iteration of the agent's loop. Resolves to undefined if no run was due. Rejects after the
   * last step if any has failed; the next run retries it.
   */
  async runIfDue(view: AgentView): Promise<null | undefined> {
    this.#reportLostSlots(view);
    return await this.#task.runIfDue(() => this.#maintain(view));
  }

  /**
   * Reads the files that a switchover would hand over, on a running primary. Returns a sentence if that fails, null if
   * it works, and undefined if the check was not due or PostgreSQL removed a file meanwhile.
   */
  async checkHandoverIfDue(): Promise<string | null | undefined> {
    return await this.#handoverTask.runIfDue(() =>
      readLogicalSlotFiles(this.#server.spec.paths.dataDirectory).then(
        () => null,
        (error: Error) => (errnoOf(error) === 'ENOENT' ? undefined : error.message),
      ),
    );
  }

  /** Must be called in every iteration of the agent's loop. Resolves to undefined if it was not due. */
  async updateOldestWalIfDue({ members, self }: AgentView): Promise<Lsn | null | undefined> {
    const server = members[self]?.report.server;
    const replayLsn = server?.kind === 'replica' ? server.replayLsn : null;
    if (replayLsn === null) {
      this.#oldestWalLsn = null;
      this.#oldestWalTask.markDue();
      return null;
    }
    return await this.#oldestWalTask.runIfDue(
      async () => (this.#oldestWalLsn = await readOldestWalLsn(this.#server.spec.paths.dataDirectory, replayLsn)),
    );
  }

  /** On a new primary, emits an event for each slot that the previous primary had and this one lacks. */
  #reportLostSlots({ state: { rule }, members, self }: AgentView): void {
    const primary = rule?.established ? getActivePrimary(members[rule.primary]?.report ?? null, rule) : null;
    if (!rule || primary === null) return;
    const logical = (primary.logicalSlots ?? []).filter(slot => !slot.isLost).map(slot => slot.name);
    const physical = primary.otherSlots ?? [];
    const previous = this.#primarySlots;
    this.#primarySlots = { term: rule.term, logical, physical };
    if (rule.primary !== self || previous === null || previous.term === rule.term) return;
    for (const slot of previous.physical.filter(name => !physical.includes(name)))
      this.#emit(
        'slot-lost',
        `The physical replication slot ${slot} was lost: it does not exist on the new primary ${self}, which keeps no WAL for its user. Create it again.`,
        { slot },
      );
    for (const slot of previous.logical.filter(name => !logical.includes(name)))
      this.#emit(
        'slot-lost',
        `The logical replication slot ${slot} was lost: it does not exist on the new primary ${self}, so its consumer receives no changes. Create it again, and copy the data to its consumer again.`,
        { slot },
      );
  }

  async #maintain(view: AgentView): Promise<null> {
    const { pid, spec } = this.#server;
    const idleMs = this.#measureIdleTimes(view.local.slots);
    const previousConfirmedLsns = this.#confirmedLsns;
    this.#confirmedLsns = new Map(view.local.slots.map(({ name, confirmedLsn }) => [name, confirmedLsn]));
    if (pid === null) return null;
    if (this.#formerPrimarySlots?.pid !== pid)
      this.#formerPrimarySlots = { pid, slots: await readFormerPrimarySlots(spec.paths) };
    const steps = planSlotMaintenance(view, {
      idleMs,
      previousConfirmedLsns,
      formerPrimarySlots: this.#formerPrimarySlots.slots,
    });
    return await runEach(steps, step =>
      this.#server.withMaintenanceConnection(QUERY_TIMEOUT_MS, connection => this.#runStep(connection, step)),
    );
  }

  #measureIdleTimes(slots: readonly ReplicationSlot[]): ReadonlyMap<string, number> {
    const nowMs = monotonicMs();
    const idleSlots = slots.filter(slot => !slot.active);
    this.#idleSinceMs = new Map(idleSlots.map(({ name }) => [name, this.#idleSinceMs.get(name) ?? nowMs]));
    return new Map([...this.#idleSinceMs].map(([name, sinceMs]) => [name, nowMs - sinceMs]));
  }

  async #runStep(connection: Connection, step: SlotMaintenanceStep): Promise<void> {
    switch (step.kind) {
      case 'set-horizon':
        return await setSlotHorizon(connection, step.slot, step.catalogXmin);
      case 'enable-failover':
        return await enableSlotFailover(connection, step.slot);
      case 'drop':
        if (await dropSlot(connection, step.slot))
          this.#emit(
            'slot-dropped',
            `The replication slot ${step.slot} was dropped on this former primary, where it was unused and only retained WAL. Slots on the current primary are not affected.`,
            { slot: step.slot },
          );
        return;
      case 'log-running-transactions':
        return void (await connection.query('SELECT pg_catalog.pg_log_standby_snapshot()'));
      case 'wake-sync-worker':
        return await signalSlotSyncWorker(connection, 'SIGHUP');
      case 'restart-sync-worker':
        return await signalSlotSyncWorker(connection, 'SIGTERM');
      default:
        step satisfies never;
    }
  }
}

/** Returns a sentence that names the invalidated logical slots, or null if there are none. */
export function describeInvalidatedSlots(slots: readonly ReplicationSlot[]): string | null {
  const names = slots.filter(slot => slot.kind === 'logical' && slot.isLost).map(slot => slot.name);
  return names.length === 0 ? null : `Invalidated: ${names.join(', ')}`;
}
