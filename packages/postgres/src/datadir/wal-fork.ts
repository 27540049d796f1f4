// Determines from a stopped server's files whether its WAL has diverged from the primary's.

import { findForkPoint, type Lsn, type WalPosition, wholeTimeline } from '@understudy/core/cluster';
import { readControlFile } from '../formats/control-file.ts';
import { readDataFilesTimeline, readTimelineHistory } from '../formats/timeline-files.ts';
import { readWalEndFromFiles } from '../formats/wal-reader.ts';

/**
 * The part of a stopped server's WAL that the primary lacks. `fromLsn` is the fork point. `endLsn` is the end of the
 * stopped server's WAL, or null if that is uncertain.
 */
export interface DivergedWalRange {
  readonly fromLsn: Lsn;
  readonly endLsn: Lsn | null;
}

/**
 * Finds the diverged WAL of a server that cannot be queried. Returns null if the server has no WAL that the primary
 * lacks. Throws if the server's files cannot be read.
 */
export async function findDivergedWalRange(
  dataDirectory: string,
  primary: Omit<WalPosition, 'lsn'>,
): Promise<DivergedWalRange | null> {
  const own = wholeTimeline(await readLastCheckpointPosition(dataDirectory));
  const fromLsn = findForkPoint(own, wholeTimeline(primary));
  if (fromLsn === null) return null;
  const end = await readWalEndFromFiles(dataDirectory).catch(() => null);
  if (end !== null && (end.timeline !== own.timeline || end.lsn <= fromLsn)) return null;
  return { fromLsn, endLsn: end?.lsn ?? null };
}

/** Returns a position that a stopped server's WAL is certain to reach. Throws if its files cannot be read. */
export async function readLastCheckpointPosition(dataDirectory: string): Promise<WalPosition> {
  const control = await readControlFile(dataDirectory);
  const timeline = await readDataFilesTimeline(dataDirectory, control);
  return { timeline, history: await readTimelineHistory(dataDirectory, timeline), lsn: control.checkpointLsn };
}
