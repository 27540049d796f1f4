// Checks and describes the promotion of a standby cluster and the demotion of a writable cluster. The "source" is the
// cluster that a standby cluster replicates from.

import {
  type ClusterState,
  formatDuration,
  formatIsoTime,
  formatSourceAddress,
  formatSourceHosts,
  parseSourceConninfo,
  type SourceConnectionSpec,
  UnderstudyError,
} from '../../cluster/index.ts';
import { describeDifferencesFromSource } from '../standby/configuration.ts';
import {
  type ClusterPromotionCheck,
  type ClusterPromotionOptions,
  checkClusterPromotion,
  type LagBehindSource,
  SOURCE_CLUSTER_LOST_ADVICE,
} from '../standby/promotion.ts';
import type { OperationInputs, OperationPlan } from './operation.ts';

/**
 * Plans a promotion. `details` are the sentences about the lag and what may be lost. Throws `promotion-refused`, also
 * if the check is still pending.
 */
export function planPromotion(
  { state, reports }: Pick<OperationInputs, 'state' | 'reports'>,
  options: ClusterPromotionOptions,
): OperationPlan & { readonly details: readonly string[] } {
  const check = checkClusterPromotion(state, reports, options);
  if (check.kind !== 'ready') {
    const remedy = check.remedy ?? SOURCE_CLUSTER_LOST_ADVICE;
    throw new UnderstudyError('promotion-refused', { why: check.reason.replace(/\.$/, ''), remedy });
  }
  const { lag, loss } = check;
  const details = [
    formatLagBehindSource(lag),
    ...formatPromotionWarnings(loss, formatSourceHosts(state.standby!.source)),
    ...describeDifferencesFromSource(state, reports.get(lag.leader)),
  ];
  const answering = new Set(reports.get(lag.leader)!.source!.servers.map(formatSourceAddress));
  const hosts = state.standby!.source.hosts.filter(host => !answering.has(formatSourceAddress(host)));
  const doubt = `${formatSourceHosts({ hosts })} could not be checked for later writes; ${formatLastCommit(lag)}.`;
  return {
    ...(hosts.length > 0 && loss !== 'split' && { doubt }),
    member: lag.leader,
    details,
    steps: [
      ...details,
      `The members stop streaming from the source. ${lag.leader} is promoted on a new timeline. The other members follow it.`,
      'The router sends writes to it as soon as its replicas have the start of that timeline.',
    ],
  };
}

/** Throws the errors of `requireDemotable`. The caller must also check the source's servers. */
export function planDemotion(inputs: OperationInputs, standbyOf: string): OperationPlan {
  requireDemotable(inputs.state, standbyOf);
  const { primary } = inputs.state.rule!;
  return {
    member: primary,
    steps: [
      ...(inputs.state.standby
        ? []
        : [`The router refuses writes. ${primary} shuts down cleanly, and open transactions are rolled back.`]),
      'The members follow the source as replicas.',
    ],
  };
}

/**
 * Returns the source that the connection string names, if a cluster in this state, running or stopped, can become its
 * standby. Throws `bad-option` or `demotion-refused`.
 */
export function requireDemotable(state: ClusterState, standbyOf: string): SourceConnectionSpec {
  const parsed = parseSourceConninfo(standbyOf);
  if (!parsed.ok)
    throw new UnderstudyError('bad-option', { option: '--standby-of', why: parsed.reason, command: 'demote' });
  const blocker = findDemotionBlocker(state, parsed.source);
  if (blocker !== null) throw new UnderstudyError('demotion-refused', { why: blocker });
  return parsed.source;
}

function findDemotionBlocker(state: ClusterState, source: SourceConnectionSpec): string | null {
  if (state.rule === null || !state.rule.established || state.systemId === null)
    return 'it has no primary that accepts writes';
  if (state.intent !== null) return `a ${state.intent.kind} is in progress`;
  const memberListedAsSource = Object.values(state.members).find(member =>
    source.hosts.some(({ host, port }) => host === member.host && port === member.port),
  );
  return memberListedAsSource
    ? `${memberListedAsSource.host}:${memberListedAsSource.port} is its own member ${memberListedAsSource.id}`
    : null;
}

const formatLastCommit = ({ leader, lastCommitAtMs }: LagBehindSource): string =>
  lastCommitAtMs === null
    ? `no commit has been replayed since ${leader} started`
    : `the last commit replayed was made at ${formatIsoTime(lastCommitAtMs)}`;

/** Describes how far the standby cluster is behind its source, or states that the lag is unknown. */
function formatLagBehindSource(lag: LagBehindSource): string {
  const { leader, behindBytes, sourcePositionAgeMs } = lag;
  const commit = formatLastCommit(lag);
  if (behindBytes === null || sourcePositionAgeMs === null)
    return `It is unknown how far ${leader} is behind the source; ${commit}.`;
  return `${leader} is ${behindBytes} bytes behind the source, as it was last seen ${formatDuration(Math.round(sourcePositionAgeMs / 1000) * 1000)} ago; ${commit}.`;
}

/** Describes which writes the promotion loses, and what the operator must do about the source cluster. */
function formatPromotionWarnings(
  loss: Extract<ClusterPromotionCheck, { kind: 'ready' }>['loss'],
  source: string,
): readonly string[] {
  switch (loss) {
    case 'nothing-lost':
    case 'none-until-shutdown':
      return [
        loss === 'nothing-lost'
          ? 'The source was shut down cleanly, and its last WAL record is here: nothing is lost.'
          : 'The WAL here ends with a clean shutdown of the source. If the source has taken writes since, they are missing here.',
        `Make sure that ${source} takes no more writes. It can come back as a standby of this cluster (\`understudy standby demote --data SOURCE\` there).`,
      ];
    case 'unknown':
      return [
        'Later writes of the source are LOST to this cluster, unless the source comes back. If the source has an archive, a restore from that may have more of them.',
        `MAKE SURE THAT THE SOURCE STAYS OFF: if ${source} takes writes again, you have two different clusters.`,
      ];
    case 'split':
      return [
        `THE SOURCE STILL TAKES WRITES: from now on ${source} and this cluster each have writes that the other lacks.`,
      ];
    default:
      return loss satisfies never;
  }
}
