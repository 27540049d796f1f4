// The tour's chapters that kill the primary while clients write, and the chapter on the old primary's return.

import {
  computeFailoverTiming,
  type EventKind,
  formatBytes,
  formatFailoverTiming,
  UnderstudyError,
} from '@understudy/core/cluster';
import { sleep, succeeds } from '@understudy/os';
import type { KillPrimaryOptions } from '../api/facade.ts';
import { TOUR_SCHEMA_NAME } from './blog-workload.ts';
import { type ChapterContext, requirePrimary, requireReplicas, waitFor, waitUntilReady } from './chapter-context.ts';
import { concludeAsyncLoss, concludeFailover, concludeRejoin, type KillOutcome } from './conclusions.ts';
import { withClient } from './connections.ts';
import { AckRecordingWriter, type AckRecordingWriterResult, runThenStopWriters } from './tracked-writer.ts';

const TIMEOUT_MS = 120_000;
/** The number of acknowledged writes to wait for before and after each step. */
const WRITES_PER_STEP = 20;
const READ_INTERVAL_MS = 5;

const REJOIN_STEPS: Readonly<Partial<Record<EventKind, string>>> = {
  'wal-archived': 'its diverged WAL was saved',
  'rewind-finished': 'it was rewound',
  'clone-finished': 'it was copied again',
  following: 'it streamed from the new primary',
};

/** Kills the primary, alone or together with a replica, and reports the effect on a client that writes. */
export async function runFailoverChapter(context: ChapterContext, victims: 'primary' | 'two'): Promise<string> {
  const { facade, report } = context;
  const replicas = requireReplicas(await waitUntilReady(facade), victims === 'two' ? 2 : 1);
  const writer = new AckRecordingWriter(facade.url('router'));
  return await runThenStopWriters([writer], async () => {
    const killing = killPrimary(context, [writer], victims === 'two' ? { replica: replicas[0].id } : {});
    const [kill, readGapMs] = await Promise.all([killing, measureLongestReadGap(facade.url('router'), killing)]);
    const result = await writer.finish();
    report(
      'client',
      `longest pause ${result.longestGapMs} ms, errors ${result.errors}, reconnects ${result.reconnects}`,
    );
    report('writes', formatWrites(result));
    report('reader', readGapMs === null ? 'a read failed' : `longest pause ${readGapMs} ms`);
    return concludeFailover(kill, result);
  });
}

/** Kills the primary just after it has stopped sending WAL. One of the two clients commits asynchronously. */
export async function runAsyncLossChapter(context: ChapterContext): Promise<string> {
  const { facade, report } = context;
  requireReplicas(await waitUntilReady(facade), 1);
  const writer = new AckRecordingWriter(facade.url('router'));
  const asyncWriter = new AckRecordingWriter(facade.url('router'), 'async');
  return await runThenStopWriters([writer, asyncWriter], async () => {
    const whileSendingNoWal = (): Promise<unknown> => waitForWrites([asyncWriter]);
    const kill = await killPrimary(context, [writer, asyncWriter], { whileSendingNoWal });
    const [result, asyncResult] = [await writer.finish(), await asyncWriter.finish()];
    report('asynchronous client', formatWrites(asyncResult));
    report('other client', formatWrites(result));
    return concludeAsyncLoss(kill, { configured: result.lost, async: asyncResult.lost });
  });
}

export async function runRejoinChapter({ facade, report }: ChapterContext): Promise<string> {
  const { history, members } = facade.state();
  // The current primary may have been elected more than once, so search back to the last record of another one.
  const formerIndex = history.findLastIndex(({ primary }) => primary !== history.at(-1)?.primary);
  const [id, takeover] = [history[formerIndex]?.primary, history[formerIndex + 1]];
  if (!id || !takeover || !members[id]) {
    const why = 'The cluster has no former primary. Play the chapter “The primary fails” first.';
    throw new UnderstudyError('intent-refused', { why });
  }
  const rejoined = requireReplicas(await waitUntilReady(facade), 1).find(member => member.id === id);
  const { startedAtMs } = computeFailoverTiming(takeover);
  const events = facade
    .eventsAfter(0, Number.MAX_SAFE_INTEGER)
    .filter(({ member, kind, atMs }) => member === id && kind in REJOIN_STEPS && atMs >= startedAtMs);
  const steps = events.slice(0, events.findIndex(({ kind }) => kind === 'following') + 1);
  report('old primary', `${id}, replaced by ${takeover.primary}`);
  for (const { kind, atMs } of steps) report(`after ${Math.round(atMs - startedAtMs)} ms`, REJOIN_STEPS[kind]!);
  if (rejoined) report('now', `replica on timeline ${rejoined.timeline}, lag ${formatBytes(rejoined.lagBytes ?? 0)}`);
  return concludeRejoin(
    id,
    steps.map(({ kind }) => kind),
  );
}

/** Resolves when all members are back, and the writers have written before and after the kill. */
async function killPrimary(
  { facade, report }: ChapterContext,
  writers: readonly AckRecordingWriter[],
  options: KillPrimaryOptions,
): Promise<KillOutcome> {
  await waitForWrites(writers);
  const before = facade.status();
  const killed = [requirePrimary(before).id, ...(options.replica === undefined ? [] : [options.replica])];
  const { member: newPrimary, term } = await facade.testing.killPrimary(options, TIMEOUT_MS);
  report('killed', [`${killed[0]} (primary)`, ...killed.slice(1)].join(', '));
  report('primary now', newPrimary!);
  const record = facade.state().history.find(candidate => candidate.term === term && term > before.term);
  const timing = record && formatFailoverTiming(computeFailoverTiming(record));
  if (timing) report('failover', timing);
  await waitForWrites(writers);
  return { killed, newPrimary: newPrimary!, durability: before.durability.mode };
}

/** Reads until `work` has ended. Returns the longest time between two answers, or null if a read has failed. */
function measureLongestReadGap(url: string, work: Promise<unknown>): Promise<number | null> {
  let isDone = false;
  void succeeds(work).then(() => (isDone = true));
  return withClient(url, async client => {
    let longestMs = 0;
    for (let lastMs: number | null = null; !isDone; lastMs = performance.now()) {
      await sleep(READ_INTERVAL_MS);
      await client.query(`select from ${TOUR_SCHEMA_NAME}.ledger limit 1`);
      longestMs = Math.max(longestMs, lastMs === null ? 0 : performance.now() - lastMs);
    }
    return Math.round(longestMs);
  }).catch(() => null);
}

function waitForWrites(writers: readonly AckRecordingWriter[]): Promise<true> {
  const targets = writers.map(writer => ({ writer, count: writer.acknowledgedCount + WRITES_PER_STEP }));
  return waitFor(
    'The next write',
    TIMEOUT_MS,
    () => targets.every(({ writer, count }) => writer.acknowledgedCount >= count) || null,
  );
}

function formatWrites({ acknowledged, lost }: AckRecordingWriterResult): string {
  return `${acknowledged} acknowledged, ${lost} lost`;
}
