// Describes delayed and cascading replicas.

import type { MemberStatus, StatusDocument } from '../../../server/src/api/types.ts';
import { formatDuration } from './format.ts';

/**
 * Describes how a replica differs from a plain one, such as `1 h delayed · streams from n2`. Returns null for a plain
 * replica.
 */
export function describeReplicaConfig({ applyDelayMs, cascade }: MemberStatus): string | null {
  const delay =
    applyDelayMs === undefined ? [] : [`${formatDuration(applyDelayMs).replace(/ 0 (?:s|min|h)$/, '')} delayed`];
  const cascading = cascade === undefined ? [] : [describeCascade(cascade)];
  return [...delay, ...cascading].join(' · ') || null;
}

function describeCascade({ upstream, from }: NonNullable<MemberStatus['cascade']>): string {
  if (from === upstream) return `streams from ${upstream}`;
  return from === null ? `waits for ${upstream}` : `streams from ${from} instead of ${upstream}`;
}

/** Returns the member that this one streams from, or is configured to stream from. */
export function findUpstream({ cascade }: MemberStatus, { primary }: StatusDocument): string | null {
  return cascade === undefined ? primary : (cascade.from ?? cascade.upstream);
}
