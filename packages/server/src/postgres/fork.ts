import { commonLsn, type Lsn, type WalPosition } from '@understudy/core/cluster';
import { readControlFile } from './control-file.ts';
import { readTimelineHistory, timelineOfData } from './timeline-files.ts';
import { readWalEnd } from './wal-files.ts';

const NO_END = 2n ** 64n;

/** Where a stopped server's WAL leaves the cluster's, and where it ends; null: that is not certain. */
export interface Fork {
  readonly fromLsn: Lsn;
  readonly endLsn: Lsn | null;
}

/** By its files alone, for a server that cannot be asked. Null: it has nothing that the primary lacks. Throws where the files cannot be read. */
export async function readFork(dataDirectory: string, primary: Omit<WalPosition, 'lsn'>): Promise<Fork | null> {
  const timeline = await timelineOfData(dataDirectory, await readControlFile(dataDirectory));
  if (timeline === primary.timeline) return null;
  const history = await readTimelineHistory(dataDirectory, timeline);
  const fromLsn = commonLsn({ timeline, history, lsn: NO_END }, { ...primary, lsn: NO_END });
  const end = await readWalEnd(dataDirectory).catch(() => null);
  if (end !== null && (end.timeline !== timeline || end.lsn <= fromLsn)) return null;
  return { fromLsn, endLsn: end?.lsn ?? null };
}
