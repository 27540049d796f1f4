// The operations that alarms advise. An operation is named only while its own check allows it.

import { type ClusterState, type MemberId, UnderstudyError } from '../../cluster/index.ts';
import { ADVICE, type AdviceName } from '../model/conditions/advice.ts';
import { findAlarm } from '../model/conditions/table.ts';
import { findReplacedSource } from '../operations/new-copy.ts';
import { checkOperation } from './check-operation.ts';
import type { OperationInputs, OperationRequest } from './operation.ts';

const FORCED_FAILOVER = { kind: 'failover', to: null, acceptDataLoss: true } as const;
const PROMOTION = { kind: 'promote', acceptDataLoss: false, split: false } as const;
const FORCED_PROMOTION = { ...PROMOTION, acceptDataLoss: true };

/** For each advice, returns its command's request, or null if the command would not help. */
const REQUESTS: Readonly<Record<AdviceName, (member: MemberId, inputs: OperationInputs) => OperationRequest | null>> = {
  'roll-back': (_, inputs) => {
    const { upgrade } = inputs.state;
    const hasOldData = upgrade?.step === 'upgraded' && upgrade.fallbacks.some(id => inputs.reports.has(id));
    // A failover loses less.
    return hasOldData && findRefusal(inputs, FORCED_FAILOVER) ? { kind: 'rollback-upgrade' } : null;
  },
  'force-failover': () => FORCED_FAILOVER,
  'switch-over': () => ({ kind: 'switchover', to: null }),
  'switch-over-if-primary': (id, { state }) => (id === state.rule?.primary ? { kind: 'switchover', to: null } : null),
  remove: id => ({ kind: 'remove-replica', id }),
  // A member without data is already trying to get a copy.
  rebuild: (id, { reports }) => (reports.get(id)?.server.kind === 'absent' ? null : { kind: 'rebuild-replica', id }),
  restart: () => ({ kind: 'restart', which: { kind: 'pending' } }),
  'restart-for-option': id => ({ kind: 'restart', which: { kind: 'member', id } }),
  'restart-for-slot': id => ({ kind: 'restart', which: { kind: 'member', id } }),
  promote: () => PROMOTION,
  'promote-without-source': (_, inputs) => (findRefusal(inputs, PROMOTION) ? FORCED_PROMOTION : null),
  'copy-source': (_, { state, reports }) => {
    const source = findReplacedSource(state, reports);
    return source && { kind: 'major-upgrade', to: source.major };
  },
  'promote-diverged': () => FORCED_PROMOTION,
  demote: (_, { state }) => ({ kind: 'demote', standbyOf: formatSourceConninfo(state), acceptDataLoss: true }),
};

function formatSourceConninfo({ standby }: ClusterState): string {
  const hosts = standby?.source.hosts ?? [];
  return `host=${hosts.map(({ host }) => host).join()} port=${hosts.map(({ port }) => port).join()}`;
}

/** Returns the error with which the operation would be refused now, or null if it is allowed. */
export function findRefusal(inputs: OperationInputs, request: OperationRequest): UnderstudyError | null {
  try {
    checkOperation(inputs, request);
    return null;
  } catch (error) {
    if (error instanceof UnderstudyError) return error;
    throw error;
  }
}

/** Returns the sentences to append to the message of an alarm of `member`. `code` may be of a newer version. */
export function listAlarmAdvice(code: string, member: MemberId, inputs: OperationInputs): readonly string[] {
  const sentences = (findAlarm(code).advice ?? []).flatMap(name => {
    const request = REQUESTS[name](member, inputs);
    if (request === null) return [];
    // The advice says on which machine to run a command, so it is the same on all of them.
    const refusal = findRefusal({ ...inputs, localMember: null }, request);
    if (refusal?.code === 'cluster-paused') return 'Operations on the cluster need `understudy cluster resume` first.';
    const text = request.kind === 'major-upgrade' ? ADVICE[name].replace('{major}', `${request.to}`) : ADVICE[name];
    return refusal ? [] : text.replaceAll('{member}', member);
  });
  return [...new Set(sentences)];
}
