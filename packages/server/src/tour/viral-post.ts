// The tour's chapter that compares read throughput with and without replicas.

import { availableParallelism } from 'node:os';
import type pg from 'pg';
import { TOUR_SCHEMA_NAME } from './blog-workload.ts';
import { type ChapterContext, requireReplicas } from './chapter-context.ts';
import { queryLastRoute, withClient } from './connections.ts';

const READER_COUNT = 8;
const READS_PER_WRITE = 100;
/**
 * The number of reads that each client runs before the measurement starts. A fixed warm-up time could be too short on a
 * busy machine, and logins and cold caches would then distort the first measurement.
 */
const WARM_UP_READS = 100;
const MEASUREMENT_DURATION_MS = 1000;

const READ_SQL = `select title, body from ${TOUR_SCHEMA_NAME}.posts where id = 1`;
const WRITE_SQL = `insert into ${TOUR_SCHEMA_NAME}.comments(post, words) values (1, 'Well said.')`;

/**
 * Measures the same load twice: with all reads on the primary, like a single server, and with reads on the replicas.
 */
export async function runViralPostChapter(context: ChapterContext): Promise<void> {
  const { facade, report } = context;
  const replicas = requireReplicas(facade.status(), 1);
  report(
    'the crowd',
    `${READER_COUNT} clients read one post and ask who answered, over and over; one comment for every ${READS_PER_WRITE} reads`,
  );
  const primaryOnly = await measureThroughput(facade.url('router'), 'primary');
  report('the primary alone', formatRates(primaryOnly));
  const sharedBefore = await countSharedReads(facade.url('router'));
  const withReplicas = await measureThroughput(facade.url('router'), 'auto');
  const sharedCount = (await countSharedReads(facade.url('router'))) - sharedBefore;
  report(`with ${replicas.map(({ id }) => id).join(', ')}`, formatRates(withReplicas));
  const { members, primary } = facade.status();
  for (const { id } of members)
    report(
      id === primary ? `${id}, the primary` : id,
      `${perSecond(primaryOnly.readsByMember.get(id) ?? 0)} → ${perSecond(withReplicas.readsByMember.get(id) ?? 0)} reads a second`,
    );
  report(
    'shared reads',
    `${sharedCount} reads waited together with an identical one and got its answer, so no server ran them`,
  );
  report(
    'keep in mind',
    `all servers and clients share this machine (CPU cores: ${availableParallelism()}), so the total may even fall. It grows when each replica has its own machine`,
  );
}

function countSharedReads(url: string): Promise<number> {
  return withClient(url, async client => {
    const { rows } = await client.query<string[]>({ text: 'show understudy.stats', rowMode: 'array' });
    return Number(rows.find(([name]) => name === 'shared_reads')?.[1] ?? 0);
  });
}

interface StatementCounts {
  reads: number;
  writes: number;
  readonly readsByMember: Map<string, number>;
}

const perSecond = (count: number): number => Math.round((count * 1000) / MEASUREMENT_DURATION_MS);
const formatRates = ({ reads, writes }: StatementCounts): string =>
  `${perSecond(reads)} reads and ${perSecond(writes)} writes a second`;

/**
 * Counts the statements completed during the measurement. The promise settles only after all clients have finished,
 * even if one of them failed.
 */
async function measureThroughput(url: string, route: 'primary' | 'auto'): Promise<StatementCounts> {
  const counts: StatementCounts = { reads: 0, writes: 0, readsByMember: new Map() };
  let warmingUpClients = READER_COUNT;
  let measurementEndMs = Number.POSITIVE_INFINITY;
  const runClient = async (client: pg.Client): Promise<void> => {
    await client.query(`set understudy.route = '${route}'`);
    await client.query(WRITE_SQL);
    for (let reads = 1; performance.now() < measurementEndMs; reads++) {
      await client.query(READ_SQL);
      // Ask the router which server ran this read. The router's counters cannot be used, because they are reported in
      // batches and include the blog's other readers.
      const [member = ''] = (await queryLastRoute(client)).split(':');
      if (reads === WARM_UP_READS && --warmingUpClients === 0)
        measurementEndMs = performance.now() + MEASUREMENT_DURATION_MS;
      if (warmingUpClients > 0 || performance.now() > measurementEndMs) continue;
      counts.readsByMember.set(member, (counts.readsByMember.get(member) ?? 0) + 1);
      counts.reads += 1;
      if (counts.reads % READS_PER_WRITE !== 0) continue;
      await client.query(WRITE_SQL);
      counts.writes += 1;
    }
  };
  const clients = Array.from({ length: READER_COUNT }, () => withClient(url, runClient));
  await Promise.all(clients).finally(() => {
    measurementEndMs = 0;
    return Promise.allSettled(clients);
  });
  return counts;
}
