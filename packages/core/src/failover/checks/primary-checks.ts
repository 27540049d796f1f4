// Checks and describes the operations that can change the primary: switchover, failover and rolling restart.

import {
  type ClusterState,
  hasOtherCollations,
  type MemberId,
  type MemberReport,
  type QuorumRule,
  UnderstudyError,
} from '../../cluster/index.ts';
import type { LiveMemberReports } from '../model/view.ts';
import { getActivePrimary } from '../model/view-queries.ts';
import { checkFailover, checkSwitchover } from '../operations/primary-change.ts';
import {
  buildRollingRestartView,
  findMajorVersionMismatch,
  isAcceptingWrites,
  type RollingRestartScope,
} from '../operations/restart-view.ts';
import { planRestartSteps, type RestartStep } from '../operations/rolling-restart.ts';
import {
  type OperationInputs,
  type OperationPlan,
  type OperationRequest,
  type RestartRequest,
  requireMember,
  requireNoPendingRequest,
} from './operation.ts';

/** Throws `no-primary`, `intent-pending`, `unknown-member` or `intent-refused`. */
export function planSwitchover({ state, reports }: OperationInputs, to: MemberId | null): OperationPlan {
  const rule = requireRuleForRequest(state, to);
  const report = reports.get(rule.primary);
  const server = getActivePrimary(report ?? null, rule);
  if (server === null || !isAcceptingWrites(state, rule, report))
    throw new UnderstudyError('no-primary', {
      why: report ? `${rule.primary} does not accept writes` : `the agent of ${rule.primary} does not answer`,
    });
  const check = checkSwitchover(state, rule, server, reports, to);
  if (check.kind === 'refused') throw new UnderstudyError('intent-refused', { why: check.reason });
  const { target } = check;
  return {
    member: target,
    switchoverTo: target,
    steps: [
      'New statements wait in the router. Open transactions may be rolled back.',
      `${rule.primary} shuts down cleanly. ${target} receives all its WAL.`,
      `${target} is promoted. The other replicas stream from it.`,
      ...(hasOtherCollations(state, reports.get(target), report)
        ? [`CLIENTS WAIT while ${target} rebuilds the indexes on text. Stop subscriptions and direct clients first.`]
        : []),
      `The router sends the waiting statements to ${target}. ${rule.primary} returns as a replica.`,
    ],
  };
}

/** Throws `no-primary`, `intent-pending`, `unknown-member`, `intent-refused` or `would-lose-data`. */
export function planFailover(
  { state, reports }: OperationInputs,
  request: Extract<OperationRequest, { kind: 'failover' }>,
): OperationPlan {
  const rule = requireRuleForRequest(state, request.to);
  const check = checkFailover(state, rule, reports, request);
  if (check.kind === 'refused') throw new UnderstudyError('intent-refused', { why: check.reason });
  if (check.kind === 'would-lose-data')
    throw new UnderstudyError('would-lose-data', {
      why: 'too few synchronous standbys are running',
      missing: check.missing.join(', '),
    });
  const { candidates, isLossless } = check;
  const member = candidates.length === 1 ? candidates[0]! : isLossless ? null : request.to;
  const preference = request.to === null ? '' : ` (${request.to}, unless it is behind)`;
  const winner = member ?? `Of ${candidates.join(', ')}, the one with the newest data${preference}`;
  return {
    member,
    steps: [
      `PostgreSQL on ${rule.primary} is killed, and its open transactions are rolled back.`,
      `${winner} is promoted. ${isLossless ? 'No acknowledged write is lost.' : 'Writes that only the old primary has are LOST.'}`,
      'Unlogged and temporary tables lose their rows.',
    ],
  };
}

function requireRuleForRequest(state: ClusterState, to: MemberId | null): QuorumRule {
  if (!state.rule) throw new UnderstudyError('no-primary', { why: 'the cluster is being created' });
  requireNoPendingRequest(state);
  if (to !== null) requireMember(state, to);
  return state.rule;
}

/**
 * Throws `intent-pending`, `unknown-member`, `different-major`, or `restart-refused` if any step would be refused. If
 * the first step is a switchover, also throws the errors of `planSwitchover`.
 */
export function planRestart(inputs: OperationInputs, request: RestartRequest): OperationPlan {
  const { state, reports } = inputs;
  if (inputs.isRestartRunning) throw new UnderstudyError('intent-pending', { kind: 'restart' });
  if (request.kind === 'restart' && request.which.kind === 'member') requireMember(state, request.which.id);
  const mismatch = request.kind === 'upgrade' ? findMajorVersionMismatch(reports) : null;
  if (mismatch) {
    const { id, running, installed } = mismatch;
    throw new UnderstudyError('different-major', { member: id, running, installed });
  }
  const view = buildRollingRestartView(state, reports, resolveRestartScope(request, state, reports));
  if (request.kind !== 'upgrade' || !request.allowDowngrade)
    for (const { id, needsRestart } of view.members) if (needsRestart) requireNoDowngrade(reports.get(id)!);
  const steps = planRestartSteps(view);
  const [first] = steps;
  if (first?.kind === 'restart') requireNoPendingRequest(state);
  if (first?.kind === 'switchover') planSwitchover(inputs, first.to);
  // The steps end at a wait for an unhealthy member, but a switchover may follow once that member has recovered.
  const recovered = { ...view, members: view.members.map(member => ({ ...member, isHealthy: true })) };
  return {
    member: null,
    steps: steps.map(describeRestartStep),
    switchoverTo: planRestartSteps(recovered).find(step => step.kind === 'switchover')?.to,
  };
}

function requireNoDowngrade({ id, serverVersion, installedVersion }: MemberReport): void {
  if (serverVersion === null || (installedVersion ?? serverVersion) >= serverVersion) return;
  throw new UnderstudyError('restart-refused', {
    why: `${id} would start with an older release of PostgreSQL than it runs. Install the newer one again, or run \`understudy cluster upgrade --allow-downgrade\`.`,
  });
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

/**
 * Determines which servers the request covers. If all servers are requested and such a restart is already in progress,
 * returns the stored scope of that restart.
 */
export function resolveRestartScope(
  request: RestartRequest,
  state: ClusterState,
  reports: LiveMemberReports,
): RollingRestartScope {
  if (request.kind === 'upgrade') return { kind: 'upgrade' };
  const { which } = request;
  const scopeFor = (ids: readonly MemberId[]): RollingRestartScope => ({
    kind: 'postmasters',
    startedAtMs: Object.fromEntries(ids.flatMap(id => [[id, reports.get(id)?.startedAtMs ?? 0] as const])),
  });
  switch (which.kind) {
    case 'pending':
      return { kind: 'pending' };
    case 'all':
      return state.restarting
        ? { kind: 'postmasters', startedAtMs: state.restarting }
        : scopeFor(Object.keys(state.members));
    case 'member':
      return scopeFor([which.id]);
    default:
      return which satisfies never;
  }
}
