// Evaluates the health checks for load balancers, such as GET /primary and GET /replica, against a status document.

import { formatDuration, type MemberId } from '@understudy/core/cluster';
import type { HealthResponse, MemberStatus, StatusDocument } from './types.ts';

/**
 * Maps each health check path to its kind. Except for `router` and `caught-up`, the paths are those of Patroni's REST
 * API, including its legacy aliases.
 */
export const HEALTH_CHECKS = {
  primary: 'primary',
  leader: 'leader',
  master: 'primary',
  'read-write': 'primary',
  replica: 'replica',
  'read-only': 'read-only',
  synchronous: 'synchronous',
  sync: 'synchronous',
  quorum: 'synchronous',
  'read-only-sync': 'read-only-sync',
  'read-only-synchronous': 'read-only-sync',
  'read-only-quorum': 'read-only-sync',
  asynchronous: 'asynchronous',
  async: 'asynchronous',
  'standby-leader': 'standby-leader',
  standby_leader: 'standby-leader',
  health: 'health',
  readiness: 'readiness',
  liveness: 'liveness',
  router: 'router',
  'caught-up': 'caught-up',
} as const;

export type HealthCheckPath = keyof typeof HEALTH_CHECKS;
type HealthCheckKind = (typeof HEALTH_CHECKS)[HealthCheckPath];

export interface HealthCheckRequest {
  readonly path: HealthCheckPath;
  /** The member to check. If null, any member can satisfy the check. */
  readonly member: MemberId | null;
  /** A replica with more lag than this fails the check. */
  readonly maxLagBytes: number | null;
}

/** Evaluates a health check. `ok` selects the HTTP status, 200 or 503. */
export function checkHealth(
  status: StatusDocument,
  request: HealthCheckRequest,
): { readonly ok: boolean; readonly body: HealthResponse } {
  const kind = HEALTH_CHECKS[request.path];
  if (kind === 'liveness') return { ok: true, body: toHealthResponse(null, 'the supervisor answers') };
  const { outages } = status.router;
  // A check of one member never depends on a router, or load balancers would remove servers that work.
  const coversRouters = kind === 'router' || (request.member === null && (kind === 'health' || kind === 'readiness'));
  if (coversRouters && outages !== undefined) return { ok: false, body: toHealthResponse(null, outages.join(' ')) };
  if (kind === 'router') return { ok: true, body: toHealthResponse(null, 'no router reports an outage') };
  const candidates =
    request.member === null ? status.members : status.members.filter(member => member.id === request.member);
  const found = candidates.find(member => passesCheck(status, member, kind, request.maxLagBytes)) ?? null;
  if (found) return { ok: true, body: toHealthResponse(found, `${found.id} is ${found.role}, ${found.state}`) };
  const namedMember = request.member === null ? null : (candidates[0] ?? null);
  return {
    ok: false,
    body: toHealthResponse(namedMember, namedMember ? describeFailure(status, namedMember) : status.summary),
  };
}

function passesCheck(
  status: StatusDocument,
  member: MemberStatus,
  kind: Exclude<HealthCheckKind, 'liveness' | 'router'>,
  maxLagBytes: number | null,
): boolean {
  if (member.state !== 'running') return false;
  const isWritable = isWritablePrimary(status, member);
  // A replica that has lost both etcd and its stream may be behind by any amount.
  const isCutOff = member.lagBytes === null && status.members.some(({ state }) => state === 'unknown');
  // A delayed replica is behind on purpose, so it does not qualify as a replica to read from.
  const isReadableReplica =
    member.role === 'replica' &&
    !isCutOff &&
    member.applyDelayMs === undefined &&
    isWithinLagLimit(member, maxLagBytes);
  switch (kind) {
    case 'primary':
      return isWritable;
    case 'leader':
      return isWritable || member.standbyLeader === true;
    case 'replica':
      return isReadableReplica;
    case 'standby-leader':
      return member.standbyLeader === true;
    case 'read-only':
    case 'readiness':
      return isWritable || isReadableReplica;
    case 'caught-up':
      return isWritable || (isReadableReplica && !member.catchingUp);
    case 'synchronous':
      return isReadableReplica && member.inCohort;
    case 'read-only-sync':
      return isWritable || (isReadableReplica && member.inCohort);
    case 'asynchronous':
      return isReadableReplica && !member.inCohort;
    case 'health':
      return true;
    default:
      return kind satisfies never;
  }
}

/**
 * True if the member is the primary and accepts writes. A newly promoted primary accepts no writes until enough
 * standbys have caught up. During that time, the cluster's overall health (`verdict`) is `no-primary`. A load
 * balancer's clients bypass the router, so they must also wait for the sequences of all databases.
 */
function isWritablePrimary(status: StatusDocument, member: MemberStatus): boolean {
  return (
    status.verdict !== 'no-primary' &&
    !status.advancesSequences &&
    member.role === 'primary' &&
    member.id === status.primary
  );
}

function isWithinLagLimit(member: MemberStatus, maxLagBytes: number | null): boolean {
  return maxLagBytes === null || (member.lagBytes !== null && member.lagBytes <= maxLagBytes);
}

function describeFailure(status: StatusDocument, member: MemberStatus): string {
  const activity = member.detail ?? member.state;
  if (member.role === 'primary' && (status.verdict === 'no-primary' || status.advancesSequences)) return status.summary;
  if (member.applyDelayMs !== undefined)
    return `${member.id} is a delayed replica (${formatDuration(member.applyDelayMs)})`;
  const lag = member.lagBytes === null ? '' : `, ${member.lagBytes} bytes behind`;
  return `${member.id}: ${member.role === 'none' ? activity : `${member.role}, ${activity}${lag}`}`;
}

function toHealthResponse(member: MemberStatus | null, message: string): HealthResponse {
  return {
    member: member?.id ?? null,
    role: member?.role ?? null,
    state: member?.state ?? null,
    timeline: member?.timeline ?? null,
    lagBytes: member?.lagBytes ?? null,
    message,
  };
}
