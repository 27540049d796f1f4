// Determines from a stopped server's files whether its WAL has diverged from the primary's.

import { commonLsn, type Lsn, type WalPosition } from '@understudy/core/cluster';
import { readControlFile } from './control-file.ts';
import { readTimelineHistory, timelineOfData } from './timeline-files.ts';
import { readWalEnd } from './wal-files.ts';

const NO_END = 2n ** 64n;

/** Where a stopped server's WAL diverges from the cluster's, and where it ends. `endLsn` is null if the end is uncertain. */
export interface Fork {
  readonly fromLsn: Lsn;
  readonly endLsn: Lsn | null;
}

/** Finds the fork point of a server that cannot be queried. Returns null if it has no WAL that the primary lacks. Throws if its files cannot be read. */
export async function readFork(dataDirectory: string, primary: Omit<WalPosition, 'lsn'>): Promise<Fork | null> {
  const timeline = await timelineOfData(dataDirectory, await readControlFile(dataDirectory));
  if (timeline === primary.timeline) return null;
  const history = await readTimelineHistory(dataDirectory, timeline);
  const fromLsn = commonLsn({ timeline, history, lsn: NO_END }, { ...primary, lsn: NO_END });
  const end = await readWalEnd(dataDirectory).catch(() => null);
  if (end !== null && (end.timeline !== timeline || end.lsn <= fromLsn)) return null;
  return { fromLsn, endLsn: end?.lsn ?? null };
}
