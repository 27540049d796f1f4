// The tour's chapter that compares read throughput with and without replicas.

import { availableParallelism } from 'node:os';
import type pg from 'pg';
import { TOUR_SCHEMA } from './blog-workload.ts';
import { type ChapterContext, requireReplicas } from './chapter-context.ts';
import { queryLastRoute, withClient } from './connections.ts';

const READERS = 8;
const READS_PER_WRITE = 100;
/** The number of reads that each client runs before the measurement starts. A fixed warm-up time could be too short on a busy machine, and logins and cold caches would then distort the first measurement. */
const WARM_UP_READS = 100;
const MEASURED_MS = 1000;

const READ = `select title, body from ${TOUR_SCHEMA}.posts where id = 1`;
const WRITE = `insert into ${TOUR_SCHEMA}.comments(post, words) values (1, 'Well said.')`;

/**
 * Measures the same load twice: with all reads on the primary, like a single server, and with reads on the replicas.
 */
export async function runViralPostChapter(context: ChapterContext): Promise<void> {
  const { facade, report } = context;
  const replicas = requireReplicas(facade.status(), 1);
  report(
    'the crowd',
    `${READERS} clients read one post and ask who answered, over and over; one comment for every ${READS_PER_WRITE} reads`,
  );
  const alone = await measureCrowd(facade.url('router'), 'primary');
  report('the primary alone', formatRates(alone));
  const spread = await measureCrowd(facade.url('router'), 'auto');
  report(`with ${replicas.map(({ id }) => id).join(', ')}`, formatRates(spread));
  const { members, primary } = facade.status();
  for (const { id } of members)
    report(
      id === primary ? `${id}, the primary` : id,
      `${perSecond(alone.readsBy.get(id) ?? 0)} → ${perSecond(spread.readsBy.get(id) ?? 0)} reads a second`,
    );
  report(
    'keep in mind',
    `all servers and clients share this machine (CPU cores: ${availableParallelism()}), so the total may even fall. It grows when each replica has its own machine`,
  );
}

interface Tally {
  reads: number;
  writes: number;
  readonly readsBy: Map<string, number>;
}

const perSecond = (count: number): number => Math.round((count * 1000) / MEASURED_MS);
const formatRates = ({ reads, writes }: Tally): string =>
  `${perSecond(reads)} reads and ${perSecond(writes)} writes a second`;

/**
 * Counts the statements completed during the measurement. All clients have finished when the promise settles, even if
 * one failed.
 */
async function measureCrowd(url: string, route: 'primary' | 'auto'): Promise<Tally> {
  const tally: Tally = { reads: 0, writes: 0, readsBy: new Map() };
  let coldClients = READERS;
  let untilMs = Number.POSITIVE_INFINITY;
  const visit = async (client: pg.Client): Promise<void> => {
    await client.query(`set understudy.route = '${route}'`);
    await client.query(WRITE);
    for (let reads = 1; performance.now() < untilMs; reads++) {
      await client.query(READ);
      // Ask the router which server ran this read. The router's counters cannot be used, because they are reported in batches and include the blog's other readers.
      const [member = ''] = (await queryLastRoute(client)).split(':');
      if (reads === WARM_UP_READS && --coldClients === 0) untilMs = performance.now() + MEASURED_MS;
      if (coldClients > 0 || performance.now() > untilMs) continue;
      tally.readsBy.set(member, (tally.readsBy.get(member) ?? 0) + 1);
      tally.reads += 1;
      if (tally.reads % READS_PER_WRITE !== 0) continue;
      await client.query(WRITE);
      tally.writes += 1;
    }
  };
  const visits = Array.from({ length: READERS }, () => withClient(url, visit));
  await Promise.all(visits).finally(() => {
    untilMs = 0;
    return Promise.allSettled(visits);
  });
  return tally;
}
