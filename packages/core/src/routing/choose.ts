// The routing decision for one statement: send it to the primary, send it to a replica, wait, or fail. The decision is a function of plain data; the router carries it out and calls again after each wait.
//
// A read first gets its freshness requirement. If that depends on a probe of the primary that has not returned yet, the read waits for the probe. Otherwise the load balancer picks among the replicas that have replayed up to the floor. If none has, the read policy decides whether the read waits for replay, falls back to the primary or fails.

import type { MemberId } from '../cluster/member.ts';
import type { SessionCausality } from './causality.ts';
import type { Floor } from './floors.ts';
import type { ConsistencyLevel } from './levels.ts';
import { findLastResort, findUsable, pickReplica } from './pick.ts';
import type { RouteReason } from './reasons.ts';
import type { ReplicaState } from './replica.ts';
import { requirement } from './requirement.ts';
import { type RoutableServer, writesElsewhere } from './topology.ts';
import type { RouterView } from './view.ts';

/** A statement that needs a server, either outside a transaction or as the first statement of one. */
export interface RouteRequest {
  /** `replica` for a read, `primary` for anything else. */
  readonly demand: 'replica' | 'primary';
  /** The route that the session or a hint requests. `primary` sends a read to the primary; `replica` forbids falling back to the primary. */
  readonly wish: 'auto' | 'primary' | 'replica';
  readonly level: ConsistencyLevel;
  /** How long the statement has already waited for a fresh replica; 0 on the first call. */
  readonly waitedMs: number;
  /** A replica to use without load balancing, provided it can serve the read. Batching reads to one replica lets a single wake-up of its backend serve them all. */
  readonly joins?: MemberId | null;
}

/** The result of {@link chooseServer}: a server to use, something to wait for, or an error. */
export type Choice =
  | { readonly kind: 'primary'; readonly server: RoutableServer; readonly reason: RouteReason }
  | { readonly kind: 'replica'; readonly replica: ReplicaState; readonly reason: RouteReason }
  /** Wait until the primary has answered probe `probeId`, then choose again. The caller sends a probe if none is in flight. */
  | { readonly kind: 'wait-probe'; readonly mark: number; readonly timeoutMs: number; readonly reason: RouteReason }
  /** Wait until a replica's next position report satisfies the floor (earlier reports do not count), then choose again with `waitedMs` updated. */
  | { readonly kind: 'wait-replay'; readonly floor: Floor; readonly timeoutMs: number; readonly reason: RouteReason }
  /** No server is available. Queue the statement until the topology or a replica's state changes. */
  | { readonly kind: 'hold'; readonly reason: RouteReason }
  | { readonly kind: 'error'; readonly reason: RouteReason };

/** Chooses the server for one statement. `random` must return numbers in the range [0, 1). */
export function choose(view: RouterView, request: RouteRequest, session: SessionCausality, nowMs: number, random: () => number): Choice {
  if (request.demand === 'primary') return toPrimary(view, 'write');
  if (request.wish === 'primary') return toPrimary(view, 'asked-for-primary');
  const needed = requirement(request.level, session, view, nowMs);
  if (needed.kind === 'impossible') return { kind: 'error', reason: 'standby-level' };
  if (needed.kind === 'pending') return whenPending(view, request, needed.mark, nowMs);
  const replica = pickReplica(view, request.level, needed.floor, needed.onlyReplica, nowMs, random, request.joins);
  if (replica === null) return withoutReplica(view, request, needed.floor, nowMs);
  if (replica === view.primary) return toPrimary(view, 'shared-read');
  return { kind: 'replica', replica, reason: 'fresh-replica' };
}

function toPrimary(view: RouterView, reason: RouteReason): Choice {
  const primary = view.topology.primary;
  switch (primary.kind) {
    case 'open':
      return { kind: 'primary', server: primary.server, reason };
    case 'unconfirmed':
      return { kind: 'hold', reason: 'primary-unconfirmed' };
    case 'draining':
      return { kind: 'hold', reason: 'primary-draining' };
    case 'absent':
      return primary.elsewhere === undefined ? { kind: 'hold', reason: 'primary-absent' } : { kind: 'error', reason: 'standby-cluster' };
    default:
      return primary satisfies never;
  }
}

function mayFallBack(view: RouterView, request: RouteRequest): boolean {
  return request.wish !== 'replica' && view.policy.readsOnPrimary !== 'never';
}

/** Routes a read whose floor is unknown until the primary answers a probe. */
function whenPending(view: RouterView, request: RouteRequest, mark: number, nowMs: number): Choice {
  const { kind } = view.topology.primary;
  if (kind === 'absent' || kind === 'unconfirmed') return toPrimary(view, 'floor-unknown');
  // The primary has every commit, so a read that will run there anyway need not wait for the probe.
  if (kind === 'open' && mayFallBack(view, request) && findUsable(view, nowMs) === null) return toPrimary(view, 'no-replica');
  const timeoutMs = patienceMs(view, request);
  if (timeoutMs > 0) return { kind: 'wait-probe', mark, timeoutMs, reason: 'floor-unknown' };
  return stale(view, request, 'floor-unknown');
}

/** Routes a read that no replica can serve right now. */
function withoutReplica(view: RouterView, request: RouteRequest, floor: Floor, nowMs: number): Choice {
  const timeoutMs = patienceMs(view, request);
  if (findUsable(view, nowMs)) {
    // A bounded read limits lag in milliseconds, so there is no WAL position to wait for.
    if (timeoutMs > 0 && request.level.kind !== 'bounded') return { kind: 'wait-replay', floor, timeoutMs, reason: 'replicas-stale' };
    return stale(view, request, 'replicas-stale');
  }
  if (mayFallBack(view, request) && writesElsewhere(view.topology) === null) return toPrimary(view, 'no-replica');
  const ejected = findLastResort(view, request.level, floor, nowMs);
  return ejected ? { kind: 'replica', replica: ejected, reason: 'last-resort' } : { kind: 'hold', reason: 'no-replica' };
}

/** Returns how much longer the read may wait for a fresh replica, or 0 if it may not wait. */
function patienceMs(view: RouterView, request: RouteRequest): number {
  return view.policy.onStale === 'wait' ? Math.max(0, view.policy.freshWaitMs - request.waitedMs) : 0;
}

function stale(view: RouterView, request: RouteRequest, reason: RouteReason): Choice {
  const isAlone = writesElsewhere(view.topology) !== null;
  if (!isAlone && view.policy.onStale !== 'error' && mayFallBack(view, request)) return toPrimary(view, reason);
  return { kind: 'error', reason };
}
