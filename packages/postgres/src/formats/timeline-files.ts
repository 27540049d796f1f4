// Reads timeline history files, and controls which timeline number a promotion takes.

import { randomBytes } from 'node:crypto';
import { join } from 'node:path';
import { formatLsn, PostgresError, parseLsn, type TimelineEnd, type TimelineHistory } from '@understudy/core/cluster';
import { isTimelineHistoryFileName, timelineHistoryFileName } from '@understudy/core/wal';
import { nullIfMissing, type OsAccount, readIfExists, writeFileAtomically } from '@understudy/os';
import { readdir, readFile, rm } from '@understudy/os/fs';
import type { ControlFile } from './control-file.ts';

/** Begins the comment that gives the `nextId` of the following line. */
const ID_COMMENT = '# understudy: the next timeline has the ID ';

/**
 * Parses a NNNNNNNN.history file (timeline.c), which has one line per ancestor, oldest first: `number TAB switch LSN
 * TAB reason`. Throws RangeError on a malformed line.
 */
export function parseTimelineHistory(text: string): TimelineHistory {
  const history: TimelineEnd[] = [];
  let nextId: string | null = null;
  for (const line of text.split('\n')) {
    if (line.startsWith(ID_COMMENT)) nextId = line.slice(ID_COMMENT.length);
    if (line.trim() === '' || line.trimStart().startsWith('#')) continue;
    const match = /^\s*(\d+)\s+([0-9A-Fa-f]+\/[0-9A-Fa-f]+)(?:\s|$)/.exec(line);
    if (!match?.[1] || !match[2]) throw new RangeError(`not a line of a timeline history: ${JSON.stringify(line)}`);
    history.push({ timeline: Number(match[1]), endLsn: parseLsn(match[2]), ...(nextId && { nextId }) });
    nextId = null;
  }
  return history;
}

/** Returns the content of a history file, for one that was lost. */
export function formatTimelineHistory(history: TimelineHistory): string {
  return history
    .flatMap(({ timeline, endLsn, nextId }) => [
      ...(nextId ? [ID_COMMENT + nextId] : []),
      `${timeline}\t${formatLsn(endLsn)}\tno recovery target specified\n`,
    ])
    .join('\n');
}

/**
 * Reads the ancestors of a timeline from the data directory. Throws `data-directory-corrupt` if the file is missing or
 * malformed.
 */
export async function readTimelineHistory(dataDirectory: string, timeline: number): Promise<TimelineHistory> {
  if (timeline === 1) return [];
  const path = historyPath(dataDirectory, timeline);
  try {
    return parseTimelineHistory(await readFile(path, 'utf8'));
  } catch (error) {
    throw new PostgresError(
      'data-directory-corrupt',
      `the history of timeline ${timeline} cannot be read from ${path}`,
      { cause: error },
    );
  }
}

/**
 * Removes from a history the timelines that recovery never reached. If a point-in-time recovery stops on an ancestor of
 * its target timeline, PostgreSQL still records the target timeline as the parent of the new one (StartupXLOG in
 * xlog.c). The history then lists later timelines, and ends before they begin.
 */
export function withoutUnreachedTimelines(history: TimelineHistory): TimelineHistory {
  const last = history.at(-1);
  const later = last && history.find(end => end.endLsn > last.endLsn);
  return later ? [...history.slice(0, history.indexOf(later)), { ...last, timeline: later.timeline }] : history;
}

/** Applies `withoutUnreachedTimelines` to the newest history file of a server that was promoted and has stopped. */
export async function correctPromotedHistory(account: OsAccount | null, dataDirectory: string): Promise<void> {
  const { newestTimeline } = await summarizeHistoryFiles(dataDirectory);
  const history = await readTimelineHistory(dataDirectory, newestTimeline);
  const corrected = withoutUnreachedTimelines(history);
  if (corrected === history) return;
  const text = formatTimelineHistory(corrected);
  await writeFileAtomically(account, historyPath(dataDirectory, newestTimeline), text);
}

/**
 * The content of a placeholder history file. A promotion takes the first timeline number above the current one that has
 * no history file (findNewestTimeLine in timeline.c), so placeholders make the promotion skip numbers. The placeholders
 * must be kept after the promotion, because a replica fetches from the new primary the history file of every timeline
 * between its own and the new one.
 */
const PLACEHOLDER_TEXT = '# understudy: this timeline was never written\n';

interface HistoryFileSummary {
  /** The newest timeline with a real history file, or 1 if there is none. */
  readonly newestTimeline: number;
  readonly placeholderTimelines: readonly number[];
}

/**
 * Reads the history files in pg_wal for timelines above `afterTimeline`. Returns the newest real timeline among them,
 * and the timelines that have only a placeholder.
 */
export async function summarizeHistoryFiles(dataDirectory: string, afterTimeline = 0): Promise<HistoryFileSummary> {
  const directory = join(dataDirectory, 'pg_wal');
  const names = (await readdir(directory)).filter(
    name => isTimelineHistoryFileName(name) && Number.parseInt(name, 16) > afterTimeline,
  );
  const files = await Promise.all(
    names.map(async name => ({
      timeline: Number.parseInt(name, 16),
      text: await readFile(join(directory, name), 'utf8').catch(nullIfMissing),
    })),
  );
  const placeholderTimelines = files.filter(({ text }) => text === PLACEHOLDER_TEXT).map(({ timeline }) => timeline);
  const realTimelines = files
    .filter(({ text }) => text !== null && text !== PLACEHOLDER_TEXT)
    .map(({ timeline }) => timeline);
  return { newestTimeline: Math.max(1, ...realTimelines), placeholderTimelines };
}

/**
 * Returns the timeline that a stopped primary was writing. pg_control is not enough: after a fast promotion it shows
 * the old timeline until the next checkpoint. The newest history file is reliable, for two reasons. A promotion writes
 * that file before any WAL, and a primary only has history files for the timelines it created and their ancestors.
 */
export async function readStoppedPrimaryTimeline(dataDirectory: string, checkpointTimeline: number): Promise<number> {
  const { newestTimeline } = await summarizeHistoryFiles(dataDirectory, checkpointTimeline);
  if (newestTimeline <= checkpointTimeline) return checkpointTimeline;
  const ancestors = await readTimelineHistory(dataDirectory, newestTimeline);
  return ancestors.some(end => end.timeline === checkpointTimeline) ? newestTimeline : checkpointTimeline;
}

/**
 * Returns the newest timeline that may have changed a stopped server's data files. The server's last checkpoint may be
 * on an older timeline.
 */
export async function readDataFilesTimeline(
  dataDirectory: string,
  { state, timeline, recovery }: ControlFile,
): Promise<number> {
  const isStandby = state === 'shut-down-in-recovery' || state === 'in-archive-recovery';
  return isStandby
    ? Math.max(timeline, recovery?.minRecoveryTimeline ?? 0)
    : await readStoppedPrimaryTimeline(dataDirectory, timeline);
}

/**
 * Writes placeholder history files, so that the next promotion of a server on `currentTimeline` takes `targetTimeline`.
 * If that skips numbers, the new timeline also gets a random ID (see `TimelineEnd.nextId`).
 *
 * Throws `timeline-unavailable` unless `targetTimeline` is above `currentTimeline` and above every timeline with a real
 * history file.
 */
export async function reservePromotionTimeline(
  account: OsAccount | null,
  dataDirectory: string,
  currentTimeline: number,
  targetTimeline: number,
): Promise<void> {
  const { newestTimeline } = await summarizeHistoryFiles(dataDirectory, currentTimeline);
  const highestKnown = Math.max(currentTimeline, newestTimeline);
  if (targetTimeline <= highestKnown)
    throw new PostgresError(
      'timeline-unavailable',
      `timeline ${targetTimeline} cannot follow timeline ${highestKnown}`,
    );
  if (targetTimeline === highestKnown + 1) return;
  // A promotion starts the new history file with a copy of its parent's, including comments (writeTimeLineHistory in
  // timeline.c). No replica can therefore fetch the new file without the ID.
  const parentPath = historyPath(dataDirectory, highestKnown);
  const parentText = await readIfExists(parentPath);
  await writeFileAtomically(account, parentPath, `${parentText}${ID_COMMENT}${randomBytes(8).toString('hex')}\n`);
  for (let timeline = highestKnown + 1; timeline < targetTimeline; timeline += 1) {
    await writeFileAtomically(account, historyPath(dataDirectory, timeline), PLACEHOLDER_TEXT);
  }
}

/**
 * Removes the placeholders above the newest real timeline. They are left by a promotion that was prepared but never
 * ran, or by a walreceiver that fetched only some of the history files. PostgreSQL refuses to start if the newest
 * history file is a placeholder, because that file does not list the server's current timeline as an ancestor.
 */
export async function removeUnusedTimelinePlaceholders(dataDirectory: string): Promise<void> {
  const { newestTimeline, placeholderTimelines } = await summarizeHistoryFiles(dataDirectory);
  for (const timeline of placeholderTimelines.filter(number => number > newestTimeline)) {
    await rm(historyPath(dataDirectory, timeline), { force: true });
  }
}

const historyPath = (dataDirectory: string, timeline: number): string =>
  join(dataDirectory, 'pg_wal', timelineHistoryFileName(timeline));
