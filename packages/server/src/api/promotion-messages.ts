// The messages that explain the consequences of promoting a standby cluster. The "source" is the cluster that the
// standby cluster replicates from.

import { formatDuration } from '@understudy/core/cluster';
import type { ClusterPromotionCheck, LagBehindSource } from '@understudy/core/failover';

/** Describes how far the standby cluster is behind its source, or states that the lag is unknown. */
export function formatLagBehindSource({
  leader,
  behindBytes,
  sourcePositionAgeMs,
  lastCommitAtMs,
}: LagBehindSource): string {
  const commit =
    lastCommitAtMs === null
      ? 'no commit has been replayed since it started'
      : `the last commit replayed was made at ${new Date(lastCommitAtMs).toISOString()}`;
  if (behindBytes === null || sourcePositionAgeMs === null)
    return `Nobody knows how far ${leader} is behind the source, because no member has seen the source; ${commit}.`;
  return `${leader} is ${behindBytes} bytes behind the source, as it was last seen ${formatDuration(Math.round(sourcePositionAgeMs / 1000) * 1000)} ago; ${commit}.`;
}

/** Describes which writes the promotion loses, and what the operator must do about the source cluster. */
export function formatPromotionWarnings(
  loss: Extract<ClusterPromotionCheck, { kind: 'ready' }>['loss'],
  source: string,
): readonly string[] {
  switch (loss) {
    case 'nothing-lost':
      return [
        'The source was shut down cleanly, and its last WAL record is here: nothing is lost.',
        `Make sure that ${source} takes no more writes. It can come back as a standby of this cluster (\`understudy demote\`).`,
      ];
    case 'unknown':
      return [
        'Later writes of the source are LOST to this cluster, unless the source comes back.',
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
