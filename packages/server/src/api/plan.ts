// Dry runs of operations, for GET /plan and `--dry-run`. A plan lists the steps that an operation would take, or the
// reason why it would be refused.

import {
  type ClusterState,
  formatDuration,
  MAX_REPLICAS,
  type MemberId,
  UnderstudyError,
} from '@understudy/core/cluster';
import type { ClusterPromotionOptions, RestartStep } from '@understudy/core/failover';
import { toErrorResponse } from './errors.ts';
import type { ClusterFacade, OperationRequest } from './facade.ts';
import { formatLagBehindSource, formatPromotionWarnings } from './promotion-messages.ts';
import type { MemberStatus, OperationPlanResponse, StatusDocument } from './types.ts';

/**
 * Operations that are refused in a standby cluster. Such a cluster replicates from another cluster and has no primary
 * of its own.
 */
export const OPERATIONS_REQUIRING_PRIMARY: ReadonlySet<OperationRequest['kind']> = new Set([
  'switchover',
  'failover',
  'restart',
  'upgrade',
  'move',
]);

/**
 * Returns what the operation would do to the cluster in its current state, or why it would be refused. Changes nothing.
 */
export function planOperation(facade: PlanFacade, request: OperationRequest): OperationPlanResponse {
  try {
    const { member, steps } = buildPlan(facade, request);
    return { allowed: true, member, steps, refusal: null };
  } catch (error) {
    if (!(error instanceof UnderstudyError)) throw error;
    return { allowed: false, member: null, steps: [], refusal: toErrorResponse(error).error };
  }
}

/**
 * True if the operation makes another member the primary. GET /plan then adds warnings about unreplicated data, which
 * exists only on the current primary and would be lost.
 */
export function operationChangesPrimary(
  facade: Pick<ClusterFacade, 'planRestart' | 'status'>,
  request: OperationRequest,
): boolean {
  if (request.kind === 'restart' || request.kind === 'upgrade')
    return facade.planRestart(request).some(({ kind }) => kind === 'switchover');
  if (request.kind === 'move') return request.from === facade.status().primary;
  return request.kind === 'switchover' || request.kind === 'failover';
}

type PlanFacade = Pick<
  ClusterFacade,
  | 'state'
  | 'status'
  | 'newMemberLocation'
  | 'adoptedServer'
  | 'planRestart'
  | 'findReleaseRefusal'
  | 'checkPromotion'
  | 'checkDemotion'
>;

interface Plan {
  readonly member: MemberId | null;
  readonly steps: readonly string[];
}

function buildPlan(facade: PlanFacade, request: OperationRequest): Plan {
  const status = facade.status();
  if (status.standby && OPERATIONS_REQUIRING_PRIMARY.has(request.kind))
    throw new UnderstudyError('standby-cluster', { source: status.standby.source, what: request.kind });
  switch (request.kind) {
    case 'switchover':
      return planSwitchover(status, facade.state().members, request.to);
    case 'failover':
      return planFailover(status, request.to, request.acceptDataLoss);
    case 'remove-replica':
      if (request.id === facade.adoptedServer?.member)
        throw new UnderstudyError('adopted-server', {
          command: 'replica remove',
          id: request.id,
          path: facade.adoptedServer.dataDirectory,
        });
      return planRemoveReplica(status, request.id);
    case 'add-replica':
      return planAddReplica(status, facade.newMemberLocation, request);
    case 'pause':
      return { member: null, steps: planPause(status) };
    case 'resume':
      return { member: null, steps: planResume(status) };
    case 'restart':
    case 'upgrade':
      return { member: null, steps: facade.planRestart(request).map(describeRestartStep) };
    case 'move':
      return planMove(facade, request.from, request.to);
    case 'release':
      return planRelease(facade);
    case 'promote':
      return planPromotion(facade, request);
    case 'demote':
      return planDemotion(facade, request.standbyOf);
    case 'shutdown':
      return { member: null, steps: planShutdown(status) };
    default:
      return request satisfies never;
  }
}

function planSwitchover(status: StatusDocument, memberSpecs: ClusterState['members'], to: MemberId | null): Plan {
  if (status.paused) throw new UnderstudyError('cluster-paused');
  if (status.primary === null || status.verdict === 'no-primary')
    throw new UnderstudyError('no-primary', { why: status.summary });
  const target = to === null ? predictSwitchoverTarget(status, memberSpecs) : requireMember(status, to);
  if (target === null)
    throw new UnderstudyError('intent-refused', { why: 'No replica is running, so there is nobody to switch to.' });
  if (target.id === status.primary)
    throw new UnderstudyError('intent-refused', { why: `${target.id} is the primary already.` });
  if (target.applyDelayMs !== undefined)
    throw new UnderstudyError('intent-refused', { why: `${target.id} is a delayed replica.` });
  if (target.role !== 'replica' || target.state !== 'running') {
    throw new UnderstudyError('intent-refused', {
      why: `${target.id} cannot become the primary: it is ${target.detail ?? target.state}.`,
    });
  }
  return {
    member: target.id,
    steps: [
      'The router holds new statements. Open transactions may be rolled back.',
      `${status.primary} shuts down cleanly. ${target.id} receives all its WAL (it is ${target.lagBytes ?? 'an unknown number of'} bytes behind now).`,
      `${target.id} is promoted in term ${status.term + 1}. The other members follow it.`,
      `The router sends the held statements to ${target.id}. ${status.primary} returns as a replica.`,
    ],
  };
}

function planFailover(status: StatusDocument, to: MemberId | null, acceptDataLoss: boolean): Plan {
  if (status.paused) throw new UnderstudyError('cluster-paused');
  const candidates = listRunningUndelayedReplicas(status);
  const target = to === null ? predictFailoverTarget(candidates) : requireMember(status, to);
  if (target === null)
    throw new UnderstudyError('no-primary', { why: 'no replica is running that could become the primary' });
  if (target.applyDelayMs !== undefined)
    throw new UnderstudyError('intent-refused', { why: `${target.id} is a delayed replica.` });
  if (target.role === 'primary')
    throw new UnderstudyError('intent-refused', { why: `${target.id} is the primary already.` });
  const { cohort, acks } = status.durability;
  const reachable = candidates.filter(member => cohort.includes(member.id));
  const isLossless = acks > 0 && reachable.length >= cohort.length - acks + 1;
  if (!isLossless && !acceptDataLoss) {
    const missing =
      cohort.filter(id => !reachable.some(member => member.id === id)).join(', ') ||
      (status.primary ?? 'the old primary');
    throw new UnderstudyError('would-lose-data', {
      why: 'too few replicas that acknowledge commits are running',
      missing,
    });
  }
  return {
    member: target.id,
    steps: [
      ...(status.primary === null
        ? []
        : [`${status.primary} is fenced: its PostgreSQL is killed, and its open transactions are rolled back.`]),
      isLossless
        ? `Of ${reachable.map(member => member.id).join(', ')}, the one with the newest data is promoted in term ${status.term + 1}. No acknowledged write is lost.`
        : `${target.id} is promoted in term ${status.term + 1}. Writes that only the old primary has are LOST.`,
    ],
  };
}

function planRemoveReplica(status: StatusDocument, id: MemberId): Plan {
  const member = requireMember(status, id);
  if (member.id === status.primary) throw new UnderstudyError('remove-primary', { id });
  if (status.paused) throw new UnderstudyError('cluster-paused');
  const remaining = listRunningUndelayedReplicas(status).filter(replica => replica.id !== id);
  const enoughReplicasRemain = remaining.length >= Math.max(1, status.durability.acks);
  return {
    member: id,
    steps: [
      `${id} gets no more reads, and its acknowledgement no longer counts. Then it is stopped, and its data is deleted.`,
      ...(enoughReplicasRemain || status.durability.mode === 'async'
        ? []
        : ['WRITES WILL NOT BE PROTECTED: too few replicas are left to acknowledge them.']),
    ],
  };
}

type AddReplicaRequest = Extract<OperationRequest, { kind: 'add-replica' }>;

function planAddReplica(
  status: StatusDocument,
  newMemberLocation: 'here' | 'elsewhere',
  { applyDelayMs = 0, follows = null }: AddReplicaRequest,
): Plan {
  if (follows !== null) requireMember(status, follows);
  if (newMemberLocation === 'elsewhere') throw new UnderstudyError('member-elsewhere');
  if (status.paused) throw new UnderstudyError('cluster-paused');
  if (status.members.length > MAX_REPLICAS) throw new UnderstudyError('too-many-members', { limit: MAX_REPLICAS + 1 });
  const upstream = follows ?? status.primary ?? 'the primary, once there is one,';
  const delay = applyDelayMs > 0 ? `, and applies each change ${formatDuration(applyDelayMs)} later` : '';
  return {
    member: null,
    steps: [
      'A new member is created on this machine, with its own name, directory and port.',
      `All data of ${upstream} is copied while it keeps working, and every file is checked. The copy needs the same amount of disk space.`,
      ...(delay === '' && follows === null
        ? [`It follows ${upstream}, and its acknowledgement counts as soon as it has caught up.`]
        : [`It follows ${upstream}${delay}. No commit waits for it.`]),
      delay === ''
        ? 'The router sends it reads, only a few at first.'
        : 'The router sends it no reads, and it never becomes the primary.',
    ],
  };
}

function planPause(status: StatusDocument): readonly string[] {
  if (status.paused) return ['Nothing: the cluster is already paused.'];
  return [
    'Clients and replication are not affected.',
    'Until `understudy resume`, nothing is repaired: a failed primary is not replaced, and a stopped member is not started.',
  ];
}

function planResume(status: StatusDocument): readonly string[] {
  if (!status.paused) return ['Nothing: the cluster is not paused.'];
  const unhealthy = status.members.filter(({ state, detail }) => state !== 'running' || detail !== null);
  return [
    'Automatic actions start again at once.',
    ...unhealthy.map(({ id, state, detail }) => `${id} is ${detail ?? state}: it is repaired.`),
    ...(status.primary === null ? ['There is no primary: a replica is promoted if that is safe.'] : []),
  ];
}

function planMove(facade: PlanFacade, from: MemberId, to: MemberId): Plan {
  const { members, primary } = facade.status();
  if (facade.newMemberLocation === 'here') throw new UnderstudyError('no-other-machine', { id: from });
  const downstreamIds = members.flatMap(({ id, cascade }) => (cascade?.upstream === from && id !== to ? [id] : []));
  const steps = members.some(({ id }) => id === from)
    ? [
        `The command waits until ${to} has joined, has a copy of all data, and its acknowledgement counts.`,
        ...(primary === from ? [`${to} becomes the primary; ${from} follows it.`] : []),
        `${from} is stopped, its data is deleted, and its service ends.`,
        ...(downstreamIds.length > 0 ? [`${downstreamIds.join(', ')} streams from ${to} instead of ${from}.`] : []),
      ]
    : [`Nothing: ${from} is no longer a member.`];
  return { member: to, steps };
}

function planRelease(facade: PlanFacade): Plan {
  const refusal = facade.findReleaseRefusal();
  if (refusal) throw refusal;
  const { primary, members } = facade.status();
  const others = members.filter(({ id }) => id !== primary).map(({ id }) => id);
  if (facade.adoptedServer)
    return {
      member: null,
      steps: [
        ...others.map(id => `The replica ${id} is stopped, and its copy of the data is deleted.`),
        `Your server in ${facade.adoptedServer.dataDirectory} keeps running with all the data, without Understudy.`,
        'The router and the dashboard stop. Connect your application to the server again.',
      ],
    };
  return {
    member: null,
    steps: [
      `${primary} becomes a plain primary. Commits no longer wait for replicas.`,
      ...(others.length === 0
        ? []
        : [`${others.join(', ')}: plain replicas, which keep streaming from the same server.`]),
      'No server is restarted. From then on, there is no automatic failover.',
      'The services of the members end. Stop the proxies too: they would only hold what clients send them.',
    ],
  };
}

/** Plans the promotion of a standby cluster. Throws `promotion-refused` if the promotion is not allowed. */
function planPromotion(facade: PlanFacade, options: ClusterPromotionOptions): Plan {
  const { lag, loss } = facade.checkPromotion(options);
  const { standby, term } = facade.status();
  return {
    member: lag.leader,
    steps: [
      formatLagBehindSource(lag),
      ...formatPromotionWarnings(loss, standby?.source ?? 'the source'),
      `The members stop streaming from the source. ${lag.leader} is promoted in term ${term + 2}, on a new timeline. The other members follow it.`,
      'The router sends writes to it as soon as its replicas have the start of that timeline.',
    ],
  };
}

/**
 * Plans the demotion of this cluster to a standby of `standbyOf`. Throws `demotion-refused` if the demotion is not
 * allowed.
 */
function planDemotion(facade: PlanFacade, standbyOf: string): Plan {
  facade.checkDemotion(standbyOf);
  const { primary } = facade.status();
  return {
    member: primary,
    steps: [
      'The command checks that the source can be followed. If not, nothing is touched.',
      `The router refuses writes. ${primary ?? 'The primary'} shuts down cleanly, and open transactions are rolled back.`,
      'The members follow the source as replicas. Writes that the source does not have are saved first, and an event names their range.',
    ],
  };
}

/** Describes one step of a restart or upgrade. Throws `restart-refused` for a `refused` step. */
function describeRestartStep(step: RestartStep): string {
  switch (step.kind) {
    case 'restart':
      return `${step.member} restarts. The command waits until it works again.`;
    case 'switchover':
      return `${step.to} becomes the primary. ${step.from} restarts as a replica, and the command waits for it.`;
    case 'wait':
      return `The command waits, because ${step.reason}. Then it decides what to do next.`;
    case 'refused':
      throw new UnderstudyError('restart-refused', { why: step.reason });
    case 'done':
      return 'No server needs a restart.';
    default:
      return step satisfies never;
  }
}

function planShutdown({ primary, router }: StatusDocument): readonly string[] {
  return [
    `The router ends the sessions of ${router.clients} clients.`,
    `${primary ?? 'The primary, if there is one,'} shuts down cleanly. The replicas receive all its WAL, and shut down after it.`,
    'All processes end. The data stays.',
  ];
}

function requireMember(status: StatusDocument, id: MemberId): MemberStatus {
  const member = status.members.find(candidate => candidate.id === id);
  if (!member)
    throw new UnderstudyError('unknown-member', { id, members: status.members.map(known => known.id).join(', ') });
  return member;
}

function listRunningUndelayedReplicas(status: StatusDocument): readonly MemberStatus[] {
  return status.members.filter(
    ({ role, state, applyDelayMs }) => role === 'replica' && state === 'running' && applyDelayMs === undefined,
  );
}

/**
 * Predicts the target of a switchover if the operator named none. Lag does not matter, because the old primary shuts
 * down cleanly and sends all its WAL first. The highest priority wins, then the alphabetically first name. With
 * synchronous replication, only synchronous standbys qualify. Mirrors `chooseSwitchoverTarget` in core.
 */
function predictSwitchoverTarget(status: StatusDocument, memberSpecs: ClusterState['members']): MemberStatus | null {
  const eligible = listRunningUndelayedReplicas(status).filter(
    ({ id, inCohort }) => memberSpecs[id]?.nofailover !== true && (inCohort || status.durability.acks === 0),
  );
  const priority = ({ id }: MemberStatus): number => memberSpecs[id]?.priority ?? 0;
  return eligible.toSorted((a, b) => priority(b) - priority(a) || (a.id < b.id ? -1 : 1))[0] ?? null;
}

/**
 * Predicts the winner of an election from the status document: synchronous standbys first, then the smallest lag, then
 * the alphabetically first name. The actual election may choose differently.
 */
function predictFailoverTarget(candidates: readonly MemberStatus[]): MemberStatus | null {
  const rank = (member: MemberStatus): number => (member.inCohort ? 0 : 1);
  const lag = (member: MemberStatus): number => member.lagBytes ?? Number.MAX_SAFE_INTEGER;
  return candidates.toSorted((a, b) => rank(a) - rank(b) || lag(a) - lag(b) || a.id.localeCompare(b.id))[0] ?? null;
}
