// Periodic tasks that involve no decisions: limiting the size of the server log and advancing the replication slots of
// other members.

import { type Lsn, type MemberReport, maxLsn } from '@understudy/core/cluster';
import { type AgentView, memberSlotName } from '@understudy/core/failover';
import type { PostgresServer } from '@understudy/postgres/instance';
import { runEach } from './failing-steps.ts';
import { PeriodicTask } from './periodic-task.ts';

/**
 * How often the agent advances the slots of other members. A slot that no member streams from would otherwise retain
 * WAL indefinitely.
 */
const SLOTS_INTERVAL_MS = 10_000;
const LOG_INTERVAL_MS = 60_000;
const QUERY_TIMEOUT_MS = 3000;

/** Runs the log and slot housekeeping of the local server at fixed intervals. */
export class LogAndSlotHousekeeping {
  readonly #server: PostgresServer;
  readonly #slotsTask: PeriodicTask;
  readonly #logTask: PeriodicTask;

  constructor(server: PostgresServer, now: () => number) {
    this.#server = server;
    this.#slotsTask = new PeriodicTask(SLOTS_INTERVAL_MS, now);
    this.#logTask = new PeriodicTask(LOG_INTERVAL_MS, now);
  }

  /** Resolves to undefined if it was not due. */
  rotateLogIfDue(): Promise<null | undefined> {
    return this.#logTask.runIfDue(() => this.#server.rotateLog().then(() => null));
  }

  /** Resolves to undefined if it was not due. Rejects after the last slot if any has failed. */
  advanceSlotsIfDue({ self, members, local }: AgentView): Promise<null | undefined> {
    return this.#slotsTask.runIfDue(() =>
      runEach(Object.entries(members), async ([id, { report }]) => {
        const lsn = id === self ? null : releasableLsn(report);
        if (lsn !== null && local.managedSlots?.includes(memberSlotName(id)))
          await this.#server.advanceSlot(memberSlotName(id), lsn, QUERY_TIMEOUT_MS);
      }),
    );
  }
}

/**
 * Returns the position up to which the member's slot may be advanced, or null if that is unknown. The member certainly
 * has the earlier WAL on its own disk. The primary's slot also retains the WAL of the primary's logical slots, so that
 * those slots can be moved to this server.
 */
function releasableLsn({ server, operation }: MemberReport): Lsn | null {
  if (operation?.kind === 'cloning') return operation.receivedLsn ?? null;
  if (server.kind === 'primary')
    return (server.logicalSlots ?? []).reduce(
      (oldest, { restartLsn, isLost }) => (isLost || restartLsn === null || restartLsn > oldest ? oldest : restartLsn),
      server.flushLsn,
    );
  if (server.kind !== 'replica' || server.replayLsn === null) return null;
  return maxLsn(server.receiveLsn ?? 0n, server.replayLsn);
}
