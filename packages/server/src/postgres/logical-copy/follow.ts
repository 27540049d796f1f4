// Monitors the subscriptions of a logical import, through the initial table sync and until the cutover.

import { type Lsn, parseLsn } from '@understudy/core/cluster';
import type { Endpoint } from '../connection.ts';
import { PostgresError } from '../errors.ts';
import type { Following } from '../follow-source.ts';
import { logSize, logTail } from '../log-file.ts';
import { monotonicMs, pollUntil } from '../wait.ts';
import { ask, valuesOf } from './catalogue.ts';
import type { FollowedDatabase } from './followed-database.ts';

const POLL_MS = 200;
const LOOK_EVERY_MS = 1000;
const COLUMNS_EVERY_MS = 10_000;
/** A subscription retries forever, so the import gives up when it keeps failing without progress for this long. */
const STUCK_MS = 60_000;

/** Distinguishes a failing subscription from a busy one by the errors in the target's log. */
class Headway {
  readonly #logFile: string;
  #last: { readonly mark: unknown; readonly atMs: number; readonly logOffset: number } | null = null;

  constructor(logFile: string) {
    this.#logFile = logFile;
  }

  /** `progress` is any value that changes whenever the subscription advances. Throws `clone-failed` if it has stalled. */
  async note(mark: unknown): Promise<void> {
    if (this.#last !== null && mark === this.#last.mark) {
      if (monotonicMs() - this.#last.atMs < STUCK_MS) return;
      const errors = (await logTail(this.#logFile, this.#last.logOffset)).match(/(?<=ERROR: +)\S.*/g) ?? [];
      if (errors.length > 1) throw new PostgresError('clone-failed', `logical replication keeps failing: ${errors.at(-1)}`);
    }
    this.#last = { mark, atMs: monotonicMs(), logOffset: await logSize(this.#logFile) };
  }
}

/** Waits until the initial sync of all tables is complete. Throws `clone-failed`, and the signal's reason. */
export async function untilCopied(database: FollowedDatabase, logFile: string, signal: AbortSignal): Promise<void> {
  const headway = new Headway(logFile);
  const look = async (): Promise<true | null> => {
    const left = await database.tablesLeft();
    await headway.note(left);
    return left === 0 || null;
  };
  await pollUntil(look, { intervalMs: LOOK_EVERY_MS, deadlineMs: Number.POSITIVE_INFINITY, signal });
}

/** Waits until the cutover is requested and everything committed by then has arrived. Returns the number of client sessions still open on the source. Throws `clone-failed`, `clone-unverified`, and the signal's reason. */
export async function untilSwitch(
  source: Endpoint,
  databases: readonly FollowedDatabase[],
  logFile: string,
  following: Following,
): Promise<number> {
  const { onLag, onRefused, signal, wish } = following;
  const slots = databases.flatMap(({ slot }) => slot ?? []);
  const headway = new Headway(logFile);
  let goal: { readonly lsn: Lsn; readonly sessions: number } | null = null;
  let lookedAtMs = Number.NEGATIVE_INFINITY;
  let comparedAtMs = monotonicMs();
  const look = async (isAsked: boolean): Promise<number | null> => {
    const { lsn, heldLsn, sessions, prepared } = await lookAtSlots(source, slots);
    onLag(Number(lsn > heldLsn ? lsn - heldLsn : 0n));
    await headway.note(heldLsn);
    if (monotonicMs() - comparedAtMs > COLUMNS_EVERY_MS) {
      for (const database of databases) await database.requireSameColumns();
      comparedAtMs = monotonicMs();
    }
    if (!isAsked) return null;
    if (prepared > 0) return refuse('has prepared transactions, which a logical copy cannot take over: commit them or roll them back');
    goal ??= { lsn: await markWal(source), sessions };
    return heldLsn >= goal.lsn ? Math.max(sessions, goal.sessions) : null;
  };
  const refuse = (why: string): null => {
    goal = null;
    onRefused(why);
    return null;
  };
  const round = async (): Promise<number | null> => {
    const isAsked = wish() !== 'follow';
    if (!isAsked && monotonicMs() - lookedAtMs < LOOK_EVERY_MS) return null;
    lookedAtMs = monotonicMs();
    return await look(isAsked).catch(async (error: unknown) => {
      if (!(error instanceof PostgresError) || error.code.startsWith('clone-')) throw error;
      onLag(null);
      // Subscription errors while the source is unreachable do not count as a stall.
      await headway.note(lookedAtMs);
      return isAsked ? refuse(`does not answer (${error.message}), and a logical copy needs it for its sequences: start it again`) : null;
    });
  };
  return (await pollUntil(round, { intervalMs: POLL_MS, deadlineMs: Number.POSITIVE_INFINITY, ...(signal && { signal }) }))!;
}

export async function sessionsOf(source: Endpoint): Promise<number> {
  return (await lookAtSlots(source, [])).sessions;
}

/** Writes a WAL message and returns its position, which is past every commit so far, including unflushed ones. */
async function markWal(source: Endpoint): Promise<Lsn> {
  const [lsn = ''] = await valuesOf(source, "SELECT pg_logical_emit_message(true, 'understudy', 'switch')");
  return parseLsn(lsn);
}

async function lookAtSlots(
  source: Endpoint,
  slots: readonly string[],
): Promise<{ lsn: Lsn; heldLsn: Lsn; sessions: number; prepared: number }> {
  // For sessions of other roles, an unprivileged role sees little more than the database and the role.
  const [row] = await ask(source, [
    `SELECT pg_current_wal_lsn() AS lsn, coalesce(min(confirmed_flush_lsn), pg_current_wal_lsn()) AS held, count(*) AS slots,
        (SELECT count(*) FROM pg_prepared_xacts) AS prepared,
        (SELECT count(*) FROM pg_stat_activity WHERE datid IS NOT NULL AND usesysid IS NOT NULL AND coalesce(backend_type = 'client backend', true)
          AND application_name <> 'understudy_copy' AND usename !~ '^understudy_') AS sessions
      FROM pg_replication_slots WHERE slot_name = ANY ('{${slots.join()}}') AND wal_status <> 'lost'`,
  ]);
  const { lsn, held, sessions, prepared, slots: found } = row!;
  if (Number(found) < slots.length)
    throw new PostgresError('clone-failed', 'the server has lost the replication slot of the copy: start again');
  return { lsn: parseLsn(lsn!), heldLsn: parseLsn(held!), sessions: Number(sessions), prepared: Number(prepared) };
}
