// Makes all workers and proxies share `maxServerConnections`. Each router shows its claim in the application_name of
// its WAL position connection, and reads the others' claims from the server. That needs no store and no privilege, and
// the claim of a router ends with it.

import { decideRouterShare, type RouterClaim } from '@understudy/core/routing';
import type { RouterOptions } from '../options.ts';
import { BackgroundTimer } from '../stats/background-timer.ts';
import type { ServerBudget } from './server-budget.ts';

/** These apply unless a router lacks connections that others could give up. Claims are then exchanged at each tick. */
const INTERVAL_MS = { active: 1_000, idle: 2_500 };
/** The connection of a router whose machine was lost stays open, so a silent router's claim is ignored. */
const CLAIM_LIFETIME = '5 s';

type Query = (sql: string) => Promise<readonly (readonly (string | null)[])[]>;

/** Keeps the share of `budget` up to date until `signal` aborts. After a failed query, the last share remains. */
export function exchangeClaims(
  budget: ServerBudget,
  options: Pick<RouterOptions, 'maxServerConnections'>,
  query: Query,
  timer: BackgroundTimer,
  signal: AbortSignal,
): void {
  let others: readonly RouterClaim[] = [];
  let exchangedAtMs = 0;
  const exchange = async (): Promise<void> => {
    const [limit, own] = [options.maxServerConnections, budget.claim];
    exchangedAtMs = performance.now();
    const claims = await publishAndRead(query, limit, own);
    if (claims === null) return;
    others = claims;
    const getShare = (claim: RouterClaim, rest: readonly RouterClaim[]): number =>
      rest.length === 0 ? Number.POSITIVE_INFINITY : decideRouterShare(limit, claim, rest);
    const yielding = others.map(other => ({ ...other, claimed: 0 }));
    budget.setShare(getShare(own, others), getShare({ ...own, wanted: limit }, yielding));
    if (budget.claim.claimed !== own.claimed) await publishAndRead(query, limit, budget.claim);
  };
  const exchangeIfDue = (): Promise<void> | void => {
    const isContested = others.length > 0 && [budget.claim, ...others].some(({ wanted, claimed }) => wanted > claimed);
    if (isContested || performance.now() - exchangedAtMs >= INTERVAL_MS[timer.isIdle ? 'idle' : 'active'])
      return exchange();
  };
  void exchange().then(() => signal.aborted || signal.addEventListener('abort', timer.repeat(exchangeIfDue)));
}

/** Returns the claims of the other routers that have the same role and limit, or null if the query fails. */
async function publishAndRead(query: Query, limit: number, own: RouterClaim): Promise<RouterClaim[] | null> {
  const prefix = `understudy router limit=${limit} `;
  const name = `${prefix}claim=${own.claimed} held=${own.held} want=${Math.min(own.wanted, limit)}`;
  const rows = await query(`SET application_name = '${name}';
    SELECT application_name FROM pg_stat_get_activity(NULL) WHERE starts_with(application_name, '${prefix}')
      AND pid <> pg_backend_pid() AND pg_get_userbyid(usesysid) = session_user
      AND state_change > now() - interval '${CLAIM_LIFETIME}'`).catch(() => null);
  return (
    rows?.map(([text]) => {
      const [, claimed = 0, held = 0, wanted = 0] = (text?.match(/\d+/g) ?? []).map(Number);
      return { claimed, held, wanted };
    }) ?? null
  );
}
