// Decides whether PostgreSQL's own archiving, with the operator's archive_command or archive_library, is stuck.
//
// The evidence is a file that keeps waiting. pg_stat_archiver alone is not enough: it counts neither a command that
// hangs, nor one that is not found or is killed, because the archiver process then exits (shell_archive.c).

import { formatMeasuredDuration } from '../cluster/index.ts';

/** An attempt that fails this long after a file began to wait shows a lasting fault. */
const FAILING_AFTER_MS = 30_000;
/** How long a file may wait without a recorded failure. */
const SILENT_AFTER_MS = 45_000;
/** After three failures, the archiver of an idle server sleeps this long (pgarch.c), although the fault may be over. */
const RETRY_INTERVAL_MS = 60_000;

/** A server's report while files wait for its archiver. */
export interface ArchiverBacklog {
  readonly files: number;
  readonly oldestFile: string;
  /** The name of the file that was archived last, or null. */
  readonly lastArchived: string | null;
  /** The time of the last failure as text, or null unless the file that failed still waits. */
  readonly lastFailure: string | null;
}

/** A backlog of which nothing has been archived. Times are monotonic. */
export interface TrackedArchiverBacklog extends ArchiverBacklog {
  readonly sinceMs: number;
  /** When `lastFailure` was first seen. */
  readonly failedAtMs: number;
}

/** Adds a sample. The wait starts again whenever a file has been archived: history files go before the oldest one. */
export function trackArchiverBacklog(
  previous: TrackedArchiverBacklog | null,
  backlog: ArchiverBacklog,
  nowMs: number,
): TrackedArchiverBacklog {
  if (previous?.oldestFile !== backlog.oldestFile || previous.lastArchived !== backlog.lastArchived)
    return { ...backlog, sinceMs: nowMs, failedAtMs: nowMs };
  return { ...previous, ...backlog, ...(backlog.lastFailure !== previous.lastFailure && { failedAtMs: nowMs }) };
}

/** Returns the cause for an alarm, or null while the backlog may be harmless. */
export function describeStuckArchiver(
  { files, oldestFile, lastFailure, sinceMs, failedAtMs }: TrackedArchiverBacklog,
  nowMs: number,
): string | null {
  const timeoutMs = SILENT_AFTER_MS + (lastFailure === null ? 0 : RETRY_INTERVAL_MS);
  if (nowMs - sinceMs < timeoutMs && failedAtMs - sinceMs < FAILING_AFTER_MS) return null;
  const cause =
    lastFailure === null
      ? 'PostgreSQL has counted no failure, so the command hangs, is killed, is not found or is not set'
      : `The last attempt failed at ${lastFailure}`;
  return `${oldestFile} has waited for at least ${formatMeasuredDuration(nowMs - sinceMs)} (files waiting: ${files}). ${cause}`;
}
