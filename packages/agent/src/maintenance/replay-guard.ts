// Watches the readers for which a replica's replay waits: reports them, and cancels them when replay has to continue.

import { join } from 'node:path';
import type { EventKind, Lsn, MemberReport, ReplayBlocker, UnsavedEvent } from '@understudy/core/cluster';
import {
  type AgentView,
  findReasonToCancelReaders,
  type ReplayConflict,
  selectReadersToCancel,
} from '@understudy/core/failover';
import { freeBytesAt, sleep } from '@understudy/os';
import { STAT_ACTIVITY_SQL } from '@understudy/postgres/client';
import { type PostgresServer, type ServerObservation, terminateReaders } from '@understudy/postgres/instance';
import { redactStatement } from '@understudy/sql';
import { PeriodicTask } from './periodic-task.ts';

const POLL_MS = 20;
const QUERY_TIMEOUT_MS = 5000;
const INSPECT_INTERVAL_MS = 1000;
/** The longest wait for the store before readers are cancelled without notice to the routers. */
const PUBLISH_TIMEOUT_MS = 500;
/** How long the report names a cancelled session. */
const CANCEL_NOTICE_MS = 10_000;

type ReplicaObservation = Extract<ServerObservation, { kind: 'replica' }>;

export interface ReplayGuardDependencies {
  readonly server: PostgresServer;
  readonly now: () => number;
  /** Returns the agent's current view, or null once the agent makes no more decisions. */
  readonly view: () => AgentView | null;
  /** Publishes the member's report, and resolves when the store has it. */
  readonly publishReport: () => Promise<void>;
  readonly emit: (kind: EventKind, message: string, inputs: UnsavedEvent['inputs']) => void;
  readonly log: (line: string) => void;
}

/** Runs beside the agent's actions, because a promotion is one of the things that wait for replay. */
export class ReplayGuard {
  readonly #deps: ReplayGuardDependencies;
  readonly #inspection: PeriodicTask;
  /** When each session was chosen to be cancelled, by process ID. */
  readonly #cancelledAtMs = new Map<number, number>();
  #cancelReason = '';
  /** The position at which replay waits for a reader, or null if it does not. */
  #stall: { readonly lsn: Lsn | null; blocker?: ReplayBlocker } | null = null;
  #lastObservation: ServerObservation | null = null;
  #isCancelling = false;

  constructor(deps: ReplayGuardDependencies) {
    this.#deps = deps;
    this.#inspection = new PeriodicTask(INSPECT_INTERVAL_MS, deps.now);
  }

  get reportFields(): Pick<MemberReport, 'replayBlocker' | 'cancelledReaders'> {
    return {
      ...(this.#stall?.blocker && { replayBlocker: this.#stall.blocker }),
      ...(this.#cancelledAtMs.size > 0 && {
        cancelledReaders: { pids: [...this.#cancelledAtMs.keys()], reason: this.#cancelReason },
      }),
    };
  }

  /** Call this in every iteration of the agent's loop. */
  update(observed: ServerObservation | null): void {
    const { now, log } = this.#deps;
    for (const [pid, atMs] of this.#cancelledAtMs) if (now() - atMs > CANCEL_NOTICE_MS) this.#cancelledAtMs.delete(pid);
    if (observed === this.#lastObservation) return;
    this.#lastObservation = observed;
    if (observed?.kind !== 'replica' || observed.replayLsn !== this.#stall?.lsn) this.#stall = null;
    if (observed?.kind !== 'replica') return;
    const conflict = observed.startup?.conflict;
    // A conflict that only one observation shows is too short to report.
    if (conflict && this.#stall)
      this.#inspection
        .runIfDue(() => this.#inspect(conflict))
        .catch((error: Error) => log(`inspecting the reader that holds replay back: ${error.message}`));
    else if (conflict) this.#stall = { lsn: observed.replayLsn };
    if (this.#isCancelling) return;
    this.#isCancelling = true;
    this.#cancelWhileNeeded(observed)
      .catch((error: Error) => log(`cancelling the readers that hold replay back: ${error.message}`))
      .finally(() => {
        this.#isCancelling = false;
      });
  }

  async #inspect({ pids: [pid], isCertain }: ReplayConflict): Promise<void> {
    const { server } = this.#deps;
    const stall = this.#stall;
    const [[row] = []] = await server.withMaintenanceConnection(QUERY_TIMEOUT_MS, connection =>
      connection.query(`SELECT pg_catalog.pg_get_userbyid(usesysid) AS role, query,
        extract(epoch FROM pg_catalog.now() - xact_start) * 1000 AS age_ms FROM ${STAT_ACTIVITY_SQL} WHERE pid = ${pid}`),
    );
    if (stall === null || row === undefined) return;
    stall.blocker = {
      pid: pid!,
      isCertain,
      role: row['role'] ?? '',
      ageMs: Math.max(0, Math.round(Number(row['age_ms']))),
      statement: redactStatement(row['query'] ?? ''),
    };
  }

  /** Without a stream, this follows replay to its end, so that no later conflict waits for the next heartbeat. */
  async #cancelWhileNeeded(first: ReplicaObservation): Promise<void> {
    const { server, emit } = this.#deps;
    let observed: ServerObservation = first;
    let failedAttempts = 0;
    let lastMessage = '';
    while (observed.kind === 'replica' && observed.startup) {
      const { replayLsn, startup }: ReplicaObservation = observed;
      const isDelayed = observed.replayPaused || server.spec.settings.applyDelayMs > 0;
      if (!startup.conflict && (startup.waitsForWal || observed.receiver?.streaming || isDelayed)) return;
      const freeBytes = await freeBytesAt(join(server.spec.paths.dataDirectory, 'pg_wal')).catch(() => Infinity);
      const view = this.#deps.view();
      const reason = view && findReasonToCancelReaders(view, observed, freeBytes);
      if (!reason) return;
      const chosen = startup.conflict ? selectReadersToCancel(startup.conflict, failedAttempts) : [];
      await Promise.all([this.#notifyRouters(chosen, reason), sleep(POLL_MS)]);
      observed = await server.observe(QUERY_TIMEOUT_MS, 'cached');
      if (observed.kind !== 'replica' || observed.replayLsn !== replayLsn) {
        failedAttempts = 0;
        continue;
      }
      const pids = observed.startup?.conflict?.pids.filter(pid => chosen.includes(pid)) ?? [];
      if (pids.length === 0) continue;
      const message = `Readers that held replay back on ${view.self} were cancelled (process ${pids.join(', ')}), because ${reason}.`;
      // A process that is slow to exit is reported only once.
      if (message !== lastMessage) emit('readers-cancelled', message, { pids: pids.join() });
      lastMessage = message;
      await terminateReaders(startup.pid, pids);
      failedAttempts += 1;
    }
  }

  /** Without this notice, a router takes the termination for an operator's, and disconnects its client. */
  async #notifyRouters(pids: readonly number[], reason: string): Promise<void> {
    if (pids.length === 0) return;
    this.#cancelReason = reason;
    for (const pid of pids) this.#cancelledAtMs.set(pid, this.#deps.now());
    await Promise.race([this.#deps.publishReport(), sleep(PUBLISH_TIMEOUT_MS)]);
  }
}
