// Counts which servers answer the blog's reads, for the tour's chapters.

import type { RouterStatus } from '../api/types.ts';
import { type ChapterContext, waitFor } from './chapter-context.ts';
import { formatShare, type ReadShare } from './conclusions.ts';

/** The number of reads to wait for, so that each member's share is meaningful. */
const SAMPLE_SIZE = 150;
const TIMEOUT_MS = 60_000;

type ReadsByMember = RouterStatus['reads'];

/** Waits until the router has served a sample of reads and a write, and returns its counts for that period. */
export function countTraffic({ facade }: ChapterContext): Promise<Pick<RouterStatus, 'reads' | 'writes'>> {
  const before = facade.status().router;
  return waitFor(`A sample of ${SAMPLE_SIZE} reads`, TIMEOUT_MS, () => {
    const now = facade.status().router;
    const reads = Object.fromEntries(Object.entries(now.reads).map(([id, n]) => [id, n - (before.reads[id] ?? 0)]));
    return sum(reads) >= SAMPLE_SIZE && now.writes > before.writes
      ? { reads, writes: now.writes - before.writes }
      : null;
  });
}

/** Reports each member's part of the reads, and returns the part of the replicas. */
export function reportReadShares({ facade, report }: ChapterContext, reads: ReadsByMember): ReadShare {
  const { members, primary } = facade.status();
  const total = sum(reads);
  const shares = members.map(({ id }) => {
    const name = id === primary ? `${id} (primary)` : id;
    return `${name}: ${formatShare(reads[id] ?? 0, total)}`;
  });
  report(`${total} reads`, shares.join(', '));
  return { reads: total, onReplicas: total - (reads[primary ?? ''] ?? 0) };
}

function sum(reads: ReadsByMember): number {
  return Object.values(reads).reduce((total, n) => total + n, 0);
}
