// Describes delayed and cascading replicas.

import type { MemberStatus, StatusDocument } from '../../../server/src/api/types.ts';
import { formatDuration } from './format.ts';

/**
 * Describes a replica's apply delay and cascading setup, for example `1 h delayed · streams from n2`. Returns null if
 * the replica has neither.
 */
export function describeApplyDelayAndUpstream({ applyDelayMs, cascade }: MemberStatus): string | null {
  const delay =
    applyDelayMs === undefined ? [] : [`${formatDuration(applyDelayMs).replace(/ 0 (?:s|min|h)$/, '')} delayed`];
  const cascading = cascade === undefined ? [] : [describeCascade(cascade)];
  return [...delay, ...cascading].join(' · ') || null;
}

function describeCascade({ upstream, from }: NonNullable<MemberStatus['cascade']>): string {
  if (from === upstream) return `streams from ${upstream}`;
  return from === null ? `waits for ${upstream}` : `streams from ${from} instead of ${upstream}`;
}

/**
 * Returns the ID of the given member's upstream: the member from which it streams WAL or, while it is not streaming,
 * the configured upstream.
 */
export function findUpstream({ cascade }: MemberStatus, { primary }: StatusDocument): string | null {
  return cascade === undefined ? primary : (cascade.from ?? cascade.upstream);
}
