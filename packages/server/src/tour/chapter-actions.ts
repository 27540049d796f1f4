// The actions of the tour's chapters. Each action runs an experiment on the live cluster, reports its measurements, and
// returns its conclusion. The chapters' texts are in chapter-texts.ts.

import { formatBytes, lagBytes, parseLsn, UnderstudyError } from '@understudy/core/cluster';
import { PAUSED_LAG_MS } from '@understudy/core/failover';
import pg from 'pg';
import type { ClusterFacade } from '../api/facade.ts';
import { runAddReplicaChapter } from './add-replica.ts';
import { TOUR_SCHEMA_NAME } from './blog-workload.ts';
import { type ChapterContext, healthyReplicas, requirePrimary, requireReplicas, waitFor } from './chapter-context.ts';
import { BLOG_LAB_DIRECTIONS, type ChapterId, LAG_CHAPTER_DELAY_MS } from './chapter-texts.ts';
import {
  concludeLag,
  concludeReadShare,
  concludeRefusedWrite,
  concludeRoles,
  concludeStaleRead,
} from './conclusions.ts';
import { memberConnectionUrl, queryLastMember, withClient } from './connections.ts';
import { runAsyncLossChapter, runFailoverChapter, runRejoinChapter } from './failover-chapters.ts';
import { countTraffic, reportReadShares } from './read-counts.ts';

/** The action of each chapter, by chapter ID. */
export const CHAPTER_ACTIONS: Readonly<Record<ChapterId, (context: ChapterContext) => Promise<string>>> = {
  'reads-and-writes': runReadsAndWritesChapter,
  'refused-write': runRefusedWriteChapter,
  'add-replica': runAddReplicaChapter,
  'viral-post': async () => BLOG_LAB_DIRECTIONS,
  lag: runLagChapter,
  'stale-read': runStaleReadChapter,
  failover: context => runFailoverChapter(context, 'primary'),
  'async-loss': runAsyncLossChapter,
  return: runRejoinChapter,
  'kill-two': context => runFailoverChapter(context, 'two'),
  names: runTerminologyChapter,
};

const TIMEOUT_MS = 120_000;
const STALE_READ_ATTEMPTS = 400;
const BULK_ROWS = 4000;
/** The lag is reported once it has reached this, by which time the dashboard shows it too. */
const VISIBLE_LAG_MS = LAG_CHAPTER_DELAY_MS / 2;

async function runReadsAndWritesChapter(context: ChapterContext): Promise<string> {
  const primary = requirePrimary(context.facade.status());
  const { reads, writes } = await countTraffic(context);
  context.report(writes === 1 ? '1 write' : `${writes} writes`, `${primary.id} (primary): 100 %`);
  return concludeReadShare(reportReadShares(context, reads));
}

async function runRefusedWriteChapter({ facade, report }: ChapterContext): Promise<string> {
  const [replica] = requireReplicas(facade.status(), 1);
  const insert = `insert into ${TOUR_SCHEMA_NAME}.comments(post, words) values (1, 'hello')`;
  const insertError = await withClient(memberConnectionUrl(facade, replica.id), client =>
    client.query(insert).then(
      () => null,
      (error: unknown) => error,
    ),
  );
  if (!(insertError instanceof pg.DatabaseError))
    throw insertError ?? new UnderstudyError('internal-error', { why: 'a replica took a write' });
  report(`directly on ${replica.id}`, `${insertError.message} (SQLSTATE ${insertError.code})`);
  await withClient(facade.url('router'), async client => {
    await client.query(insert);
    report('through the router', `inserted on ${await queryLastMember(client)}`);
  });
  return concludeRefusedWrite(insertError.code);
}

async function runLagChapter({ facade, report }: ChapterContext): Promise<string> {
  const { id } = requireReplicas(facade.status(), 1).at(-1)!;
  const insertSql = `insert into ${TOUR_SCHEMA_NAME}.comments(post, words) select 1, repeat('x', 500) from generate_series`;
  const lagging = await withLag(facade, id, LAG_CHAPTER_DELAY_MS, async client => {
    // recovery_min_apply_delay delays only commit records. Commit one row first, so that replay pauses at that commit
    // and the WAL of the bulk insert queues up behind it.
    await client.query(`${insertSql}(1, 1)`);
    await client.query(`${insertSql}(1, ${BULK_ROWS})`);
    return await waitFor(`Lag on ${id}`, TIMEOUT_MS, async () => {
      // The replica lags only as long as there are new commits.
      await client.query(`${insertSql}(1, 1)`);
      const member = facade.status().members.find(candidate => candidate.id === id);
      const { receiveLsn, replayLsn, lagBytes: bytes, lagMs } = member ?? {};
      const isVisible = receiveLsn && replayLsn && bytes && lagMs && lagMs > VISIBLE_LAG_MS;
      return isVisible ? { receiveLsn, replayLsn, bytes, lagMs } : null;
    });
  });
  report(`lag of ${id}`, `${formatBytes(lagging.bytes)}, ${Math.round(lagging.lagMs)} ms`);
  report('received up to', lagging.receiveLsn);
  report('replayed up to', lagging.replayLsn);
  report('afterwards', `the delay was removed, and ${id} caught up`);
  return concludeLag(id, lagBytes(parseLsn(lagging.receiveLsn), parseLsn(lagging.replayLsn)));
}

async function runStaleReadChapter({ facade, report }: ChapterContext): Promise<string> {
  const { id } = requireReplicas(facade.status(), 1).at(-1)!;
  const [oldTitle, newTitle] = ['Draft', 'Published'];
  const write = (client: pg.Client, title: string): Promise<unknown> =>
    client.query(`update ${TOUR_SCHEMA_NAME}.posts set title = $1 where id = 1`, [title]);
  const read = async (client: pg.Client): Promise<string | undefined> =>
    (await client.query<{ title: string }>(`select title from ${TOUR_SCHEMA_NAME}.posts where id = 1`)).rows[0]?.title;
  await withClient(facade.url('router'), client => write(client, oldTitle));
  return await withLag(facade, id, PAUSED_LAG_MS, async client => {
    await write(client, newTitle);
    report('committed', `“${oldTitle}” changed to “${newTitle}”`);
    // The router might send all of the reads below to other servers.
    report(`directly on ${id}`, `“${await withClient(memberConnectionUrl(facade, id), read)}”`);
    const findStaleRead = async (consistency: string, attempts: number): Promise<boolean> => {
      await client.query(`set understudy.consistency = '${consistency}'`);
      let [title, reads] = [await read(client), 1];
      for (; title === newTitle && reads < attempts; reads++) title = await read(client);
      report(
        `at ${consistency}`,
        `“${title}”, from ${await queryLastMember(client)}${reads > 1 ? ` (read ${reads})` : ''}`,
      );
      return title !== newTitle;
    };
    const eventual = await findStaleRead('eventual', STALE_READ_ATTEMPTS);
    return concludeStaleRead({ eventual, strong: await findStaleRead('strong', 1) });
  });
}

/** Runs `use` on a connection to the router while the replica lags. Resolves when the replica has caught up again. */
async function withLag<T>(
  facade: ClusterFacade,
  member: string,
  delayMs: number,
  use: (client: pg.Client) => Promise<T>,
): Promise<T> {
  try {
    await facade.testing.perform({ kind: 'lag', delayMs, member }, TIMEOUT_MS);
    return await withClient(facade.url('router'), use);
  } finally {
    await facade.testing.perform({ kind: 'lag', delayMs: 0, member }, TIMEOUT_MS);
  }
}

async function runTerminologyChapter({ facade, report }: ChapterContext): Promise<string> {
  const status = facade.status();
  const servers = [requirePrimary(status), ...healthyReplicas(status)];
  let standbyCount = 0;
  for (const { id } of servers) {
    const { rows } = await withClient(memberConnectionUrl(facade, id), client =>
      client.query<{ answer: boolean }>('select pg_is_in_recovery() as answer'),
    );
    const { answer } = rows[0]!;
    if (answer) standbyCount += 1;
    report(id, `pg_is_in_recovery() = ${answer}`);
  }
  const primaries = facade.state().history.map(({ primary }) => primary);
  report(
    'recent primaries',
    primaries
      .filter((id, i) => id !== primaries[i - 1])
      .slice(-8)
      .join(' → '),
  );
  return concludeRoles(servers.length - standbyCount, standbyCount);
}
