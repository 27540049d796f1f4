// The tour's chapter that shows how asynchronous replication loses acknowledged writes in a failover.

import { type ChapterContext, requirePrimary, requireReplicas, waitFor } from './chapter-context.ts';
import { memberConnectionUrl, withClient } from './connections.ts';
import { AckRecordingWriter, type AckRecordingWriterResult, runThenStopWriters } from './tracked-writer.ts';

const TIMEOUT_MS = 120_000;
/**
 * The number of acknowledged writes to wait for in each phase: before the primary stops sending WAL, after it stops,
 * and on the new primary.
 */
const WRITES_PER_PHASE = 20;

/**
 * Kills the primary while two clients write, one with synchronous commits and one without. Shortly before the kill, the
 * primary's walsenders are suspended, as if its machine had lost the network a moment before dying.
 */
export async function runAsyncLossChapter({ facade, report }: ChapterContext): Promise<void> {
  const initialStatus = facade.status();
  requireReplicas(initialStatus, 1);
  const primary = requirePrimary(initialStatus);
  const syncWriter = new AckRecordingWriter(facade.url('router'));
  const asyncWriter = new AckRecordingWriter(facade.url('router'), 'async');
  const waitForWrites = (writer: AckRecordingWriter): Promise<true> => {
    const targetCount = writer.acknowledgedCount + WRITES_PER_PHASE;
    return waitFor('more writes', TIMEOUT_MS, () => (writer.acknowledgedCount >= targetCount ? true : null));
  };
  await runThenStopWriters([syncWriter, asyncWriter], async () => {
    await Promise.all([waitForWrites(syncWriter), waitForWrites(asyncWriter)]);
    await suspendWalsendersThenKillServer(memberConnectionUrl(facade, primary.id), primary.postmasterPid, () =>
      waitForWrites(asyncWriter),
    );
    report('killed', `${primary.id}, the primary, just after its replicas had stopped hearing from it`);
    const statusAfterFailover = await waitFor('an open primary of a new term', TIMEOUT_MS, () => {
      const status = facade.status();
      return status.term > initialStatus.term && status.verdict !== 'no-primary' ? status : null;
    });
    report('led by', `${statusAfterFailover.primary} in term ${statusAfterFailover.term}`);
    await Promise.all([waitForWrites(syncWriter), waitForWrites(asyncWriter)]);
    report('commits wait for a replica (the default)', formatResult(await syncWriter.finish()));
    report('commits do not wait (async)', formatResult(await asyncWriter.finish()));
  });
}

/**
 * Suspends the walsenders, runs `action`, and then kills the postmaster and the walsenders. If `action` fails, the
 * walsenders are resumed.
 */
async function suspendWalsendersThenKillServer(
  url: string,
  postmasterPid: number | null,
  action: () => Promise<unknown>,
): Promise<void> {
  const walsenderPids = await withClient(url, async client => {
    const { rows } = await client.query<{ pid: number }>(
      "select pid from pg_stat_activity where backend_type = 'walsender'",
    );
    return rows.map(row => row.pid);
  });
  const sendSignal = (pid: number, name: NodeJS.Signals): void => {
    try {
      process.kill(pid, name);
    } catch (error) {
      // ESRCH: the process has already exited.
      if ((error as NodeJS.ErrnoException).code !== 'ESRCH') throw error;
    }
  };
  for (const pid of walsenderPids) sendSignal(pid, 'SIGSTOP');
  try {
    await action();
    // Kill the postmaster first. If a walsender were killed first, the postmaster would treat that as a crash and
    // restart the server.
    for (const pid of [...(postmasterPid === null ? [] : [postmasterPid]), ...walsenderPids])
      sendSignal(pid, 'SIGKILL');
  } finally {
    for (const pid of walsenderPids) sendSignal(pid, 'SIGCONT');
  }
}

function formatResult({ acknowledged, lost }: AckRecordingWriterResult): string {
  return `${acknowledged} writes acknowledged, ${lost} of them lost`;
}
