// Two checks for a primary that responds but cannot commit, for the cases that its own disk probe does not cover.

import { type Lsn, PostgresError } from '@understudy/core/cluster';
import { type AgentView, isPrimaryAgentSilent } from '@understudy/core/failover';
import { queryOnce, STAT_ACTIVITY_SQL } from '@understudy/postgres/client';
import { superuserEndpointOfMember } from '@understudy/postgres/config';
import type { PostgresServer, ServerObservation } from '@understudy/postgres/instance';

/** Commits count as hanging after this long. It is generous, because neither check can tell slow from stuck. */
const COMMIT_TIMEOUT_MS = 10_000;
const CHECK_INTERVAL_MS = 2000;

const WAL_WAITERS_SQL = `SELECT 1 FROM ${STAT_ACTIVITY_SQL} WHERE wait_event ~* '^WAL(Write|Sync|Insert|BufMapping|Init.*)$' LIMIT 1`;
const TEST_COMMIT_SQL = `SET synchronous_commit = local; SELECT pg_catalog.pg_logical_emit_message(true, 'understudy', '')`;

/** Notices on the primary that sessions wait for WAL that is never flushed, as when a stuck process holds a lock. */
export class WalStallMonitor {
  readonly #server: PostgresServer;
  #stall: { readonly flushLsn: Lsn; checkedAtMs: number; waitingSinceMs: number | null } | null = null;

  constructor(server: PostgresServer) {
    this.#server = server;
  }

  /** How long commits have hung beyond the timeout, or 0. */
  get overdueMs(): number {
    const stall = this.#stall;
    return stall?.waitingSinceMs == null
      ? 0
      : Math.max(0, stall.checkedAtMs - stall.waitingSinceMs - COMMIT_TIMEOUT_MS);
  }

  /** Returns how long commits have been seen to hang, including the timeout, or 0. */
  elapsedMs(nowMs: number): number {
    return nowMs - (this.#stall?.waitingSinceMs ?? nowMs);
  }

  reset(): void {
    this.#stall = null;
  }

  /** Call this with each observation. Never rejects. */
  async update(observed: ServerObservation, nowMs: number): Promise<void> {
    if (observed.kind !== 'primary' || observed.insertLsn <= observed.flushLsn) return this.reset();
    if (this.#stall?.flushLsn !== observed.flushLsn)
      this.#stall = { flushLsn: observed.flushLsn, checkedAtMs: nowMs, waitingSinceMs: null };
    const stall = this.#stall;
    if (nowMs - stall.checkedAtMs < CHECK_INTERVAL_MS) return;
    stall.checkedAtMs = nowMs;
    const [waiters = []] = await this.#server
      .withMaintenanceConnection(CHECK_INTERVAL_MS, connection => connection.query(WAL_WAITERS_SQL))
      .catch(() => []);
    stall.waitingSinceMs = waiters.length === 0 ? null : (stall.waitingSinceMs ?? nowMs);
  }
}

/** Makes test commits from a replica on a primary whose agent is silent, since the same disk may have stopped both. */
export class PrimaryCommitProbe {
  readonly #server: PostgresServer;
  #silence: { readonly term: number; dueAtMs: number; hangs: boolean } | null = null;

  constructor(server: PostgresServer) {
    this.#server = server;
  }

  /** True if the last test commit timed out, and the primary's agent has been silent ever since. */
  get hangs(): boolean {
    return this.#silence?.hangs ?? false;
  }

  /** Call this in every iteration of the agent's loop. Never rejects. */
  async update(view: AgentView): Promise<void> {
    const { rule, members, standby } = view.state;
    const primary = rule && members[rule.primary];
    if (!rule || !primary || standby || !isPrimaryAgentSilent(view, rule)) {
      this.#silence = null;
      return;
    }
    if (this.#silence?.term !== rule.term)
      this.#silence = { term: rule.term, dueAtMs: performance.now() + CHECK_INTERVAL_MS, hangs: false };
    const silence = this.#silence;
    if (performance.now() < silence.dueAtMs) return;
    silence.dueAtMs = Number.POSITIVE_INFINITY;
    const endpoint = { ...superuserEndpointOfMember(this.#server.spec, primary), protocol: 'sql' } as const;
    silence.hangs = await queryOnce(endpoint, { timeoutMs: COMMIT_TIMEOUT_MS }, TEST_COMMIT_SQL).then(
      () => false,
      (error: unknown) => error instanceof PostgresError && error.code === 'server-unresponsive',
    );
    silence.dueAtMs = performance.now() + CHECK_INTERVAL_MS;
  }
}
