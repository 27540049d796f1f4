// Says whether acknowledged writes survive the loss of the primary, for the key figures of the health banner.

import type { StatusDocument } from '../../../server/src/api/types.ts';
import { formatList } from './format.ts';

export interface ProtectionSummary {
  readonly state: 'protected' | 'not protected' | 'not confirmed' | 'on hold';
  readonly note: string;
}

/**
 * `durability.protected` is also false while the primary does not report, as in every failover. That does not show that
 * commits are at risk, so only a cluster whose commits wait for no replica counts as not protected.
 */
export function summarizeProtection({ verdict, durability }: StatusDocument): ProtectionSummary {
  const { mode, acks, cohort } = durability;
  if (mode === 'async') return { state: 'not protected', note: 'commits wait for no replica (async)' };
  if (acks === 0) return { state: 'not protected', note: 'no replica has to acknowledge' };
  if (verdict === 'no-primary') return { state: 'on hold', note: 'until there is a primary' };
  return {
    state: durability.protected ? 'protected' : 'not confirmed',
    note: `waits for ${acks === cohort.length ? formatList(cohort) : `${acks} of ${cohort.join(', ')}`}`,
  };
}
