// The tour's chapter that compares read throughput with and without replicas.

import { availableParallelism } from 'node:os';
import type pg from 'pg';
import { TOUR_SCHEMA_NAME } from './blog-workload.ts';
import { type ChapterContext, requireReplicas } from './chapter-context.ts';
import { concludeViralPost } from './conclusions.ts';
import { queryLastMember, withClient } from './connections.ts';
import { reportReadShares } from './read-counts.ts';
import { formatRates, measureInRounds } from './rounds.ts';

const READER_COUNT = 8;
const READS_PER_WRITE = 100;
/**
 * The number of reads that each client runs before a round starts. A fixed warm-up time could be too short on a busy
 * machine, and logins and cold caches would then distort the round.
 */
const WARM_UP_READS = 30;
const ROUND_MS = 500;
const PEAK_READER_COUNT = 32;
/** An agent samples a quiet server every six seconds, and then averages its load over about four. */
const PEAK_MS = 15_000;

/**
 * The parameter differs between the clients. The router would run identical reads only once, and the chapter would then
 * measure that instead of the replicas.
 */
const READ_SQL = `select title, body, $1::int as reader from ${TOUR_SCHEMA_NAME}.posts where id = 1`;
/** Costs a server some milliseconds. With cheaper reads, the one process that sends them would be the limit. */
const PEAK_SQL = `select max(md5(title || n)), $1::int from ${TOUR_SCHEMA_NAME}.posts, generate_series(1, 10000) n where id = 1`;
const WRITE_SQL = `insert into ${TOUR_SCHEMA_NAME}.comments(post, words) values (1, 'Well said.')`;

/** Measures the same load with all reads on the primary, like a single server, and with reads on the replicas. */
export async function runViralPostChapter(context: ChapterContext): Promise<string> {
  const { facade, report } = context;
  requireReplicas(facade.status(), 1);
  report('load', `${READER_COUNT} clients read one post, with one comment per ${READS_PER_WRITE} reads`);
  const rounds = await measureInRounds(setup =>
    runRound(facade.url('router'), setup === 'baseline' ? 'primary' : 'auto'),
  );
  const toRate = (members: readonly string[]): number => (members.length * 1000) / ROUND_MS;
  const rates = { baseline: rounds.baseline.map(toRate), changed: rounds.changed.map(toRate) };
  report('primary only', formatRates(rates.baseline, 'reads'));
  report('with replicas', formatRates(rates.changed, 'reads'));
  const reads: Record<string, number> = {};
  for (const member of rounds.changed.flat()) reads[member] = (reads[member] ?? 0) + 1;
  report('limit', await findLimitUnderLoad(context));
  return concludeViralPost(rates, reportReadShares(context, reads), availableParallelism());
}

/** Runs heavier reads with more clients until the status names a limit, and returns that sentence. */
async function findLimitUnderLoad({ facade }: ChapterContext): Promise<string> {
  let limit: string | undefined;
  let endMs = performance.now() + PEAK_MS;
  const runClient = async (client: pg.Client, reader: number): Promise<void> => {
    while (limit === undefined && performance.now() < endMs) await client.query(PEAK_SQL, [reader]);
  };
  const timer = setInterval(() => (limit ??= facade.status().limit?.message), ROUND_MS);
  const url = facade.url('router');
  const clients = Array.from({ length: PEAK_READER_COUNT }, (_, i) => withClient(url, client => runClient(client, i)));
  await Promise.all(clients).finally(() => {
    endMs = 0;
    clearInterval(timer);
    return Promise.allSettled(clients);
  });
  return limit ?? 'This load showed no limit. When there is one, `understudy status` names it.';
}

/**
 * Returns, for each read of the round, the member that answered it. The promise settles only after all clients have
 * finished, even if one of them failed.
 */
async function runRound(url: string, route: 'primary' | 'auto'): Promise<readonly string[]> {
  const members: string[] = [];
  let warmingUpClients = READER_COUNT;
  let roundEndMs = Number.POSITIVE_INFINITY;
  const runClient = async (client: pg.Client, reader: number): Promise<void> => {
    await client.query(`set understudy.route = '${route}'`);
    for (let reads = 1; performance.now() < roundEndMs; reads++) {
      await client.query(READ_SQL, [reader]);
      // The router's counters cannot be used, because they are reported in batches and include the blog's readers.
      const member = await queryLastMember(client);
      if (reads === WARM_UP_READS && --warmingUpClients === 0) roundEndMs = performance.now() + ROUND_MS;
      if (warmingUpClients > 0 || performance.now() > roundEndMs) continue;
      if (members.push(member) % READS_PER_WRITE === 0) await client.query(WRITE_SQL);
    }
  };
  const clients = Array.from({ length: READER_COUNT }, (_, i) => withClient(url, client => runClient(client, i)));
  await Promise.all(clients).finally(() => {
    roundEndMs = 0;
    return Promise.allSettled(clients);
  });
  return members;
}
