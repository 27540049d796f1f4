// Periodic tasks that involve no decisions: limiting the size of the server log and advancing the replication slots of other members.

import { type Lsn, type MemberId, maxLsn, type ServerReport } from '@understudy/core/cluster';
import { type HeardMember, slotName } from '@understudy/core/failover';
import type { PostgresServer } from '../postgres/index.ts';
import { Recurring } from './recurring.ts';

/** A slot that no member streams from advances only when the agent advances it. Until then it retains WAL. */
const SLOTS_INTERVAL_MS = 10_000;
const LOG_INTERVAL_MS = 60_000;
const DEADLINE_MS = 3000;

/** Runs the log and slot housekeeping of the local server at fixed intervals. */
export class Housekeeping {
  readonly #server: PostgresServer;
  readonly #slots: Recurring;
  readonly #log: Recurring;

  constructor(server: PostgresServer, now: () => number) {
    this.#server = server;
    this.#slots = new Recurring(SLOTS_INTERVAL_MS, now);
    this.#log = new Recurring(LOG_INTERVAL_MS, now);
  }

  /** Runs the tasks that are due. Rejects if one fails, and that task is retried at its next interval. */
  async round(self: MemberId, slots: readonly string[], members: ReadonlyMap<MemberId, HeardMember>): Promise<void> {
    if (this.#server.pid === null) return;
    await this.#log.round(() => this.#server.limitLog());
    await this.#slots.round(() => this.#advance(self, slots, members));
  }

  async #advance(self: MemberId, slots: readonly string[], members: ReadonlyMap<MemberId, HeardMember>): Promise<void> {
    for (const [id, { report }] of members) {
      const held = id === self ? null : heldLsn(report.server);
      if (held !== null && slots.includes(slotName(id))) await this.#server.advanceSlot(slotName(id), held, DEADLINE_MS);
    }
  }
}

/** Returns an LSN up to which the member certainly has WAL on its own disk, or null if that is unknown. */
function heldLsn(server: ServerReport): Lsn | null {
  if (server.kind === 'primary') return server.flushLsn;
  if (server.kind !== 'replica' || server.replayLsn === null) return null;
  return maxLsn(server.receiveLsn ?? 0n, server.replayLsn);
}
