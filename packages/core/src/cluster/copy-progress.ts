// The progress of a long copy: a clone, a base backup or a restore.

import { formatBytes } from './bytes.ts';
import { formatMeasuredDuration } from './duration.ts';

export interface CopyProgress {
  readonly bytesDone: number;
  /** An estimate, which `bytesDone` may exceed. Null if there is none. */
  readonly bytesTotal: number | null;
  /** The time since the first byte. */
  readonly elapsedMs?: number;
}

/** A rate from a shorter time is mostly noise. */
const MIN_MEASURED_MS = 3000;

/** Returns a text such as `1.2 GB of 5.0 GB, 40 MB/s, 97 s left`, without the parts that are not known. */
export function formatCopyProgress({ bytesDone, bytesTotal, elapsedMs = 0 }: CopyProgress): string {
  const size = `${formatBytes(bytesDone)}${bytesTotal ? ` of ${formatBytes(bytesTotal)}` : ''}`;
  if (elapsedMs < MIN_MEASURED_MS || bytesDone === 0) return size;
  const bytesPerMs = bytesDone / elapsedMs;
  const leftMs = ((bytesTotal ?? 0) - bytesDone) / bytesPerMs;
  return `${size}, ${formatBytes(bytesPerMs * 1000)}/s${leftMs > 0 ? `, ${formatMeasuredDuration(leftMs)} left` : ''}`;
}
