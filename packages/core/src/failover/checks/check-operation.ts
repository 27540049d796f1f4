// The one check of every operation. A dry run prints its result. The operation itself runs it before it does anything,
// and again on the state that it is about to replace.

import { formatSourceHosts, isStoppedForUpgrade, UnderstudyError } from '../../cluster/index.ts';
import { describeUpgradeRequest, requestUpgradeStep } from '../operations/major-upgrade.ts';
import { buildRollingRestartView } from '../operations/restart-view.ts';
import { planAddReplica, planMove, planRebuildReplica, planRemoveReplica } from './member-checks.ts';
import type { OperationInputs, OperationPlan, OperationRequest } from './operation.ts';
import { planFailover, planRestart, planSwitchover } from './primary-checks.ts';
import { planDemotion, planPromotion } from './standby-checks.ts';

type Kind = OperationRequest['kind'];

/** A standby cluster replicates from another cluster and has no primary of its own. */
const REFUSED_IN_STANDBY_CLUSTER: ReadonlySet<Kind> = new Set([
  'switchover',
  'failover',
  'restart',
  'upgrade',
  'rollback-upgrade',
  'move',
  'rebuild-replica',
]);
const ALLOWED_DURING_UPGRADE: ReadonlySet<Kind> = new Set(['major-upgrade', 'rollback-upgrade', 'shutdown']);
const ALLOWED_WHILE_PAUSED: ReadonlySet<Kind> = new Set(['pause', 'resume', 'shutdown']);

/** Returns what the operation would do now. Throws the `UnderstudyError` with which it is refused. */
export function checkOperation(inputs: OperationInputs, request: OperationRequest): OperationPlan {
  const { standby, paused, rule } = inputs.state;
  if (standby && REFUSED_IN_STANDBY_CLUSTER.has(request.kind))
    throw new UnderstudyError('standby-cluster', { source: formatSourceHosts(standby.source), what: request.kind });
  if (paused && !ALLOWED_WHILE_PAUSED.has(request.kind)) throw new UnderstudyError('cluster-paused');
  if (isStoppedForUpgrade(inputs.state.upgrade) && !ALLOWED_DURING_UPGRADE.has(request.kind))
    throw new UnderstudyError('intent-pending', { kind: 'major upgrade' });
  switch (request.kind) {
    case 'major-upgrade':
    case 'confirm-upgrade':
    case 'rollback-upgrade':
      requestUpgradeStep(inputs.state, inputs.reports, inputs.healthProblem, request);
      return { member: null, steps: describeUpgradeRequest(inputs.state, request) };
    case 'switchover':
      return planSwitchover(inputs, request.to);
    case 'failover':
      return planFailover(inputs, request);
    case 'restart':
    case 'upgrade':
      return planRestart(inputs, request);
    case 'add-replica':
      return planAddReplica(inputs, request);
    case 'remove-replica':
      return planRemoveReplica(inputs, request.id);
    case 'rebuild-replica':
      return planRebuildReplica(inputs, request.id);
    case 'move':
      return planMove(inputs, request);
    case 'promote':
      return planPromotion(inputs, request);
    case 'demote':
      return planDemotion(inputs, request.standbyOf);
    case 'pause':
      return { member: null, steps: describePause(inputs) };
    case 'resume':
      return { member: null, steps: describeResume(inputs) };
    case 'shutdown':
      return {
        member: null,
        steps: [
          'The router ends the sessions of its clients.',
          `${rule?.primary ?? 'The primary, if there is one,'} shuts down cleanly. The replicas receive all its WAL, and shut down after it.`,
          'All processes end. The data stays.',
        ],
      };
    default:
      return request satisfies never;
  }
}

function describePause({ state }: OperationInputs): readonly string[] {
  if (state.paused) return ['Nothing: the cluster is already paused.'];
  return [
    'Clients and replication are not affected.',
    'Until `understudy cluster resume`, nothing is repaired: a failed primary is not replaced, and a stopped member is not started.',
  ];
}

function describeResume({ state, reports }: OperationInputs): readonly string[] {
  if (!state.paused) return ['Nothing: the cluster is not paused.'];
  const steps = ['Automatic actions start again at once.'];
  if (state.standby) return steps;
  const { primary, members } = buildRollingRestartView(state, reports, { kind: 'postmasters', startedAtMs: {} });
  return [
    ...steps,
    ...members.flatMap(({ id, healthProblem }) =>
      healthProblem ? [`${id} is ${healthProblem}: it is repaired.`] : [],
    ),
    ...(primary === null ? ['There is no primary: a replica is promoted if that is safe.'] : []),
  ];
}
