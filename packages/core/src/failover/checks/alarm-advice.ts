// The operations that alarms advise. An operation is named only while its own check allows it.

import { type ClusterState, type MemberId, UnderstudyError } from '../../cluster/index.ts';
import type { AlarmCode } from '../model/alarms.ts';
import { findReplacedSource } from '../operations/new-copy.ts';
import { checkOperation } from './check-operation.ts';
import type { OperationInputs, OperationRequest } from './operation.ts';

interface Advice {
  /** Sentences that name the command. `{member}` stands for the alarm's member, `{major}` for a version. */
  readonly text: string;
  /** Returns the command's request, or null if the command would not help. */
  readonly request: (member: MemberId, inputs: OperationInputs) => OperationRequest | null;
}

const FORCED_FAILOVER = { kind: 'failover', to: null, acceptDataLoss: true } as const;
const PROMOTION = { kind: 'promote', acceptDataLoss: false, split: false } as const;
const FORCED_PROMOTION = { ...PROMOTION, acceptDataLoss: true };

const ROLL_BACK: Advice = {
  text: 'If the primary cannot come back, `understudy cluster upgrade --rollback` returns to the previous version, and loses every commit since the upgrade.',
  request: (_, inputs) => {
    const { upgrade } = inputs.state;
    const hasOldData = upgrade?.step === 'upgraded' && upgrade.fallbacks.some(id => inputs.reports.has(id));
    // A failover loses less.
    return hasOldData && findRefusal(inputs, FORCED_FAILOVER) ? { kind: 'rollback-upgrade' } : null;
  },
};
const REPLACE_PRIMARY: readonly Advice[] = [
  {
    text: 'As a last resort, `understudy failover --accept-data-loss` promotes a replica, and may lose the latest commits. If the archive has more of them, it refuses and names the restore.',
    request: () => FORCED_FAILOVER,
  },
  ROLL_BACK,
];
const SWITCH_OVER: Advice = {
  text: '`understudy switchover` makes a replica the primary.',
  request: () => ({ kind: 'switchover', to: null }),
};
const REMOVE: Advice = {
  text: 'Or run `understudy replica remove {member}`.',
  request: id => ({ kind: 'remove-replica', id }),
};
const REBUILD: Advice = {
  text: 'To replace the data with a new copy, run `understudy replica rebuild {member}` on its machine.',
  request: id => ({ kind: 'rebuild-replica', id }),
};
const RESTART: Advice = {
  text: '`understudy cluster restart` restarts the servers that need it.',
  request: () => ({ kind: 'restart', which: { kind: 'pending' } }),
};

/** The operations that may follow each alarm's remedy. */
export const ALARM_ADVICE: Readonly<Partial<Record<AlarmCode, readonly Advice[]>>> = {
  'primary-away': [ROLL_BACK],
  'needs-accept-data-loss': REPLACE_PRIMARY,
  'election-needs-members': REPLACE_PRIMARY,
  'only-nofailover-holds-data': REPLACE_PRIMARY,
  'primary-cannot-start': REPLACE_PRIMARY,
  'primary-data-missing': REPLACE_PRIMARY,
  'primary-damaged': [SWITCH_OVER],
  'primary-failing': [SWITCH_OVER],
  'primary-leaving': [SWITCH_OVER],
  'library-missing': [
    {
      ...SWITCH_OVER,
      request: (id, inputs) => (id === inputs.state.rule?.primary ? SWITCH_OVER.request(id, inputs) : null),
    },
  ],
  'replica-failing': [REMOVE],
  'replica-disk-full': [REMOVE],
  'repair-failed': [REBUILD],
  'rebuild-ineffective': [REBUILD],
  'data-unreadable': [REBUILD],
  'settings-differ': [RESTART],
  'setting-rejected': [RESTART],
  'settings-overridden': [
    {
      text: 'For an option on the command line of PostgreSQL, run `understudy cluster restart {member}`.',
      request: id => ({ kind: 'restart', which: { kind: 'member', id } }),
    },
  ],
  'maintenance-failing': [
    {
      text: 'If it concerns a replication slot on a replica, try `understudy cluster restart {member}`.',
      request: id => ({ kind: 'restart', which: { kind: 'member', id } }),
    },
  ],
  'source-unreachable': [
    {
      text: 'If the source was shut down cleanly and stays off, run `understudy standby promote`.',
      request: () => PROMOTION,
    },
    {
      text: 'If the source is lost, make sure that it stays off, and run `understudy standby promote --accept-data-loss`.',
      request: (_, inputs) => (findRefusal(inputs, PROMOTION) ? FORCED_PROMOTION : null),
    },
  ],
  'source-unfit': [
    {
      text: 'If the source was upgraded or replaced on purpose, `understudy cluster upgrade --postgres {major}` here copies it again.',
      request: (_, { state, reports }) => {
        const source = findReplacedSource(state, reports);
        return source && { kind: 'major-upgrade', to: source.major };
      },
    },
  ],
  'source-diverged': [
    { text: '`understudy standby promote --accept-data-loss` promotes it.', request: () => FORCED_PROMOTION },
    {
      text: 'To give up that WAL, run `understudy standby demote --standby-of … --accept-data-loss` here.',
      request: (_, { state }) => ({ kind: 'demote', standbyOf: formatSourceConninfo(state), acceptDataLoss: true }),
    },
  ],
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
  const sentences = (ALARM_ADVICE[code as AlarmCode] ?? []).flatMap(advice => {
    const request = advice.request(member, inputs);
    if (request === null) return [];
    // The advice says on which machine to run a command, so it is the same on all of them.
    const refusal = findRefusal({ ...inputs, localMember: null }, request);
    if (refusal?.code === 'cluster-paused') return 'Operations on the cluster need `understudy cluster resume` first.';
    const text = request.kind === 'major-upgrade' ? advice.text.replace('{major}', `${request.to}`) : advice.text;
    return refusal ? [] : text.replaceAll('{member}', member);
  });
  return [...new Set(sentences)];
}
