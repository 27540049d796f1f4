// The actions of the tour's chapters. Each action runs an experiment on the live cluster and reports its measurements.
// The chapters' texts are in chapter-texts.ts.

import { formatBytes, UnderstudyError } from '@understudy/core/cluster';
import pg from 'pg';
import { computePhaseDurations } from '../api/metrics/failover-metrics.ts';
import type { RouterStatus } from '../api/types.ts';
import { runAsyncLossChapter } from './async-loss.ts';
import { TOUR_SCHEMA_NAME } from './blog-workload.ts';
import { type ChapterContext, healthyReplicas, requirePrimary, requireReplicas, waitFor } from './chapter-context.ts';
import type { ChapterId } from './chapter-texts.ts';
import { memberConnectionUrl, queryLastRoute, withClient } from './connections.ts';
import { withReplayDelay } from './replay-delay.ts';
import { AckRecordingWriter, runThenStopWriters } from './tracked-writer.ts';
import { runViralPostChapter } from './viral-post.ts';
import { measureWritesPerSecond, WRITER_COUNT } from './write-rate.ts';

/** The action of each chapter, by chapter ID. */
export const CHAPTER_ACTIONS: Readonly<Record<ChapterId, (context: ChapterContext) => Promise<void>>> = {
  'reads-and-writes': runReadsAndWritesChapter,
  'refused-write': runRefusedWriteChapter,
  'add-replica': runAddReplicaChapter,
  'viral-post': runViralPostChapter,
  lag: runLagChapter,
  'stale-read': runStaleReadChapter,
  failover: runFailoverChapter,
  'async-loss': runAsyncLossChapter,
  return: runOldPrimaryRejoinsChapter,
  'kill-two': runKillTwoServersChapter,
  names: runTerminologyChapter,
};

/** The number of reads to wait for, so that each member's share is meaningful. */
const READ_SAMPLE_SIZE = 150;
const TRAFFIC_TIMEOUT_MS = 60_000;
const RECOVERY_TIMEOUT_MS = 120_000;
const ADD_REPLICA_TIMEOUT_MS = 600_000;
/** The number of acknowledged writes to wait for before the primary is killed, and again after the failover. */
const WRITES_AROUND_FAILOVER = 20;
const STALE_READ_ATTEMPTS = 400;
const BULK_ROWS = 4000;

async function runReadsAndWritesChapter(context: ChapterContext): Promise<void> {
  requirePrimary(context.facade.status());
  reportReadShares(context, await countTraffic(context));
}

/** Waits until the router has served a sample of reads, and returns the router's counters for that period. */
async function countTraffic({ facade }: ChapterContext): Promise<RouterStatus> {
  const initialCounters = facade.status().router;
  const sum = (reads: RouterStatus['reads']): number => Object.values(reads).reduce((total, count) => total + count, 0);
  const finalCounters = await waitFor(`${READ_SAMPLE_SIZE} reads`, TRAFFIC_TIMEOUT_MS, () => {
    const { router } = facade.status();
    return sum(router.reads) - sum(initialCounters.reads) >= READ_SAMPLE_SIZE && router.writes > initialCounters.writes
      ? router
      : null;
  });
  const reads = Object.entries(finalCounters.reads).map(
    ([id, count]) => [id, count - (initialCounters.reads[id] ?? 0)] as const,
  );
  return { ...finalCounters, reads: Object.fromEntries(reads), writes: finalCounters.writes - initialCounters.writes };
}

function reportReadShares({ facade, report }: ChapterContext, { reads, writes }: RouterStatus): void {
  const status = facade.status();
  const total = Object.values(reads).reduce((sum, count) => sum + count, 0);
  for (const { id } of status.members) {
    const share = `${reads[id] ?? 0} of ${total} reads (${Math.round(((reads[id] ?? 0) / total) * 100)} %)`;
    report(
      id === status.primary ? `${id}, the primary` : id,
      id === status.primary ? `all ${writes} writes, ${share}` : share,
    );
  }
}

async function runRefusedWriteChapter({ facade, report }: ChapterContext): Promise<void> {
  const [replica] = requireReplicas(facade.status(), 1);
  const insert = `insert into ${TOUR_SCHEMA_NAME}.comments(post, words) values (1, 'hello')`;
  const insertError = await withClient(memberConnectionUrl(facade, replica!.id), client =>
    client.query(insert).then(
      () => null,
      (error: unknown) => error,
    ),
  );
  if (!(insertError instanceof pg.DatabaseError))
    throw insertError ?? new UnderstudyError('internal-error', { why: 'a replica took a write' });
  report(`INSERT on ${replica!.id}`, `${insertError.message} (SQLSTATE ${insertError.code})`);
  await withClient(facade.url('router'), async client => {
    await client.query(insert);
    report('INSERT through the router', `done, by ${await queryLastRoute(client)}`);
  });
}

async function runAddReplicaChapter(context: ChapterContext): Promise<void> {
  const { facade, report } = context;
  const workloadDescription = `to ${WRITER_COUNT} clients that write as fast as they can`;
  report(
    `with ${healthyReplicas(facade.status()).length} replicas`,
    `${await measureWritesPerSecond(facade)} writes a second ${workloadDescription}`,
  );
  const startedAt = performance.now();
  const { member } = await facade.perform({ kind: 'add-replica' }, ADD_REPLICA_TIMEOUT_MS);
  report(
    `${member} copied and following`,
    `after ${formatElapsed(performance.now() - startedAt)}, while the blog went on`,
  );
  const { members } = await waitFor('replicas that have replayed all', RECOVERY_TIMEOUT_MS, () => {
    const status = facade.status();
    return status.members.every(memberStatus => memberStatus.lagBytes !== null && memberStatus.lagBytes < 100_000)
      ? status
      : null;
  });
  report('replayed by each', members.map(memberStatus => `${memberStatus.id} to ${memberStatus.replayLsn}`).join(', '));
  report(
    `with ${healthyReplicas(facade.status()).length} replicas`,
    `${await measureWritesPerSecond(facade)} writes a second ${workloadDescription}`,
  );
  reportReadShares(context, await countTraffic(context));
}

async function runLagChapter({ facade, report }: ChapterContext): Promise<void> {
  const replica = requireReplicas(facade.status(), 1).at(-1)!;
  let delayEndedAtMs = 0;
  await withReplayDelay(facade, replica.id, async () => {
    const lagging = await withClient(facade.url('router'), async client => {
      const insertCommentsSql = `insert into ${TOUR_SCHEMA_NAME}.comments(post, words) select 1, repeat('x', 500) from generate_series`;
      // recovery_min_apply_delay delays only commit records. Commit one row first, so that replay pauses at that commit
      // and the WAL of the bulk insert queues up behind it.
      await client.query(`${insertCommentsSql}(1, 1)`);
      await client.query(`${insertCommentsSql}(1, ${BULK_ROWS})`);
      return waitFor('a replica that lags', RECOVERY_TIMEOUT_MS, async () => {
        // The replica lags only as long as there are new commits.
        await client.query(`${insertCommentsSql}(1, 1)`);
        const member = facade.status().members.find(memberStatus => memberStatus.id === replica.id);
        return member && (member.lagBytes ?? 0) > 0 && (member.lagMs ?? 0) > 500 ? member : null;
      });
    });
    report(`${replica.id} is behind`, `${formatBytes(lagging.lagBytes ?? 0)}, ${Math.round(lagging.lagMs ?? 0)} ms`);
    report('received', `${lagging.receiveLsn}: it is on its disk`);
    report('replayed', `${lagging.replayLsn}: this is what a read there sees`);
    delayEndedAtMs = performance.now();
  });
  await waitFor(`${replica.id} caught up`, RECOVERY_TIMEOUT_MS, () => {
    const member = facade.status().members.find(memberStatus => memberStatus.id === replica.id);
    return member && member.lagBytes !== null && member.lagBytes < 100_000 ? member : null;
  });
  report('caught up', `${formatElapsed(performance.now() - delayEndedAtMs)} after the delay was taken away`);
}

async function runStaleReadChapter({ facade, report }: ChapterContext): Promise<void> {
  const replica = requireReplicas(facade.status(), 1).at(-1)!;
  const selectTitleSql = `select title from ${TOUR_SCHEMA_NAME}.posts where id = 1`;
  const [oldTitle, newTitle] = ['The draft', 'The post'];
  await withClient(facade.url('router'), async client => {
    const write = (text: string): Promise<unknown> =>
      client.query(`update ${TOUR_SCHEMA_NAME}.posts set title = $1 where id = 1`, [text]);
    const read = async (): Promise<string> =>
      (await client.query<{ title: string }>(selectTitleSql)).rows[0]?.title ?? '';
    await write(oldTitle);
    await withReplayDelay(facade, replica.id, async () => {
      await write(newTitle);
      // Query the delayed replica directly, because the router might send all of the reads below to other servers.
      const onReplica = await withClient(memberConnectionUrl(facade, replica.id), direct =>
        direct.query<{ title: string }>(selectTitleSql),
      );
      await client.query("set understudy.consistency = 'eventual'");
      let reads = 0;
      let titleRead = newTitle;
      while (titleRead === newTitle && reads < STALE_READ_ATTEMPTS) {
        titleRead = await read();
        reads += 1;
      }
      report('written', `“${newTitle}”, acknowledged`);
      report(`read on ${replica.id}, past the router`, `gives “${onReplica.rows[0]?.title}”`);
      if (titleRead === newTitle)
        report('eventual', `${reads} reads happened to get a replica that had the post; that is not promised`);
      else
        report(
          'eventual',
          `read ${reads} gives “${titleRead}”: stale, from ${(await queryLastRoute(client)).split(':')[0]}`,
        );
      await client.query("set understudy.consistency = 'strong'");
      const startedAt = performance.now();
      const fresh = await read();
      report(
        'strong',
        `gives “${fresh}” after ${Math.round(performance.now() - startedAt)} ms, from ${await queryLastRoute(client)}`,
      );
    });
  });
}

async function runFailoverChapter({ facade, report }: ChapterContext): Promise<void> {
  requireReplicas(facade.status(), 1);
  await measureFailover({ facade, report }, [requirePrimary(facade.status()).id]);
}

async function runKillTwoServersChapter({ facade, report }: ChapterContext): Promise<void> {
  const replicas = requireReplicas(facade.status(), 2);
  await measureFailover({ facade, report }, [requirePrimary(facade.status()).id, replicas[0]!.id]);
}

/** Kills the given members, including the primary, while a client writes, and reports the effect on that client. */
async function measureFailover({ facade, report }: ChapterContext, memberIdsToKill: readonly string[]): Promise<void> {
  const writer = new AckRecordingWriter(facade.url('router'));
  await runThenStopWriters([writer], () => killAndMeasure(writer, { facade, report }, memberIdsToKill));
}

async function killAndMeasure(
  writer: AckRecordingWriter,
  { facade, report }: ChapterContext,
  memberIdsToKill: readonly string[],
): Promise<void> {
  const initialStatus = facade.status();
  await waitFor('writes before', TRAFFIC_TIMEOUT_MS, () =>
    writer.acknowledgedCount >= WRITES_AROUND_FAILOVER ? true : null,
  );
  const killedAt = performance.now();
  for (const id of memberIdsToKill) {
    const pid = initialStatus.members.find(member => member.id === id)?.postmasterPid;
    if (pid) process.kill(pid, 'SIGKILL');
    report('killed', `${id}${id === initialStatus.primary ? ', the primary' : ''} (process ${pid})`);
  }
  const statusAfterFailover = await waitFor('an open primary of a new term', RECOVERY_TIMEOUT_MS, () => {
    const status = facade.status();
    return status.term > initialStatus.term && status.verdict !== 'no-primary' ? status : null;
  });
  report(
    'led by',
    `${statusAfterFailover.primary} in term ${statusAfterFailover.term}, ${Math.round(performance.now() - killedAt)} ms after the kill`,
  );
  const targetCount = writer.acknowledgedCount + WRITES_AROUND_FAILOVER;
  await waitFor('writes after', TRAFFIC_TIMEOUT_MS, () => (writer.acknowledgedCount >= targetCount ? true : null));
  reportFailoverPhases({ facade, report }, statusAfterFailover.term);
  const { acknowledged, lost, errors, longestGapMs, reconnects } = await writer.finish();
  report('no write acknowledged for', `${longestGapMs} ms at the longest`);
  report('the client', `${acknowledged} writes acknowledged, ${errors} errors, ${reconnects} connections broken`);
  report('acknowledged and lost', String(lost));
}

function reportFailoverPhases({ facade, report }: ChapterContext, term: number): void {
  const record = facade.state().history.find(termRecord => termRecord.term === term);
  if (!record) return;
  const phases = Object.entries(computePhaseDurations(record)).flatMap(([name, ms]) =>
    ms === null ? [] : [`${name} ${Math.round(ms)} ms`],
  );
  report('phases', phases.join(', '));
  report('because', record.reason);
}

async function runOldPrimaryRejoinsChapter({ facade, report }: ChapterContext): Promise<void> {
  const { history } = facade.state();
  const currentPrimary = history.at(-1)?.primary;
  // The history has one record per election. The current primary may have been re-elected, so search back to the last
  // record that has a different primary.
  const formerTermIndex = history.findLastIndex(({ primary }) => primary !== currentPrimary);
  const formerPrimary = history[formerTermIndex]?.primary;
  const takeoverTerm = history[formerTermIndex + 1];
  if (!formerPrimary || !takeoverTerm) {
    throw new UnderstudyError('intent-refused', {
      why: 'No primary has been replaced yet: play the chapter “The primary dies” first.',
    });
  }
  const rejoined = await waitFor(`${formerPrimary} as a replica`, RECOVERY_TIMEOUT_MS, () => {
    const member = facade.status().members.find(memberStatus => memberStatus.id === formerPrimary);
    return member?.role === 'replica' && member.state === 'running' && member.detail === null ? member : null;
  });
  const events = facade
    .eventsAfter(0, Number.MAX_SAFE_INTEGER)
    .filter(event => event.member === formerPrimary && event.atMs >= takeoverTerm.raisedAtMs);
  for (const { kind, message, atMs } of events) {
    const isRelevant = ['server-exited', 'wal-archived', 'rewind-finished', 'clone-finished', 'following'].includes(
      kind,
    );
    if (isRelevant)
      report(`${kind}, ${formatElapsed(atMs - takeoverTerm.raisedAtMs)} after the election began`, message);
  }
  report(formerPrimary, `replica on timeline ${rejoined.timeline}, ${formatBytes(rejoined.lagBytes ?? 0)} behind`);
}

async function runTerminologyChapter({ facade, report }: ChapterContext): Promise<void> {
  const status = facade.status();
  const primary = requirePrimary(status);
  for (const { id } of [primary, ...healthyReplicas(status)]) {
    const inRecovery = await withClient(memberConnectionUrl(facade, id), async client => {
      const { rows } = await client.query<{ answer: boolean }>('select pg_is_in_recovery() as answer');
      return rows[0]?.answer;
    });
    const label = inRecovery ? 'replica (once: slave, follower, standby)' : 'primary (once: master, leader)';
    report(id, `pg_is_in_recovery() = ${inRecovery}: ${label}`);
  }
  const primariesByTerm = facade.state().history.map(({ term, primary: id }) => `term ${term}: ${id}`);
  report('who has led', primariesByTerm.slice(-8).join(', '));
}

function formatElapsed(ms: number): string {
  return ms < 1000 ? `${Math.round(ms)} ms` : `${(ms / 1000).toFixed(1)} s`;
}
