// Measures how long one visitor waits on a cluster that is far from its limit, while other clients write. Each request
// goes in turn through the router and through PgBouncer, so that both meet the same writes.

import { setTimeout as sleep } from 'node:timers/promises';
import type pg from 'pg';
import type { BenchCluster } from '../lib/cluster.ts';
import { runPgbench } from '../lib/pgbench.ts';
import type { BenchEnvironment } from '../lib/scenario.ts';
import { quantile } from '../lib/stats.ts';
import type { Endpoint } from '../peers/peer.ts';
import { type Mix, writeScripts } from './blog.ts';

export interface VisitorResult {
  readonly title: string;
  /** The median time of a request through PgBouncer. */
  readonly pgbouncerMs: number;
  /** The router's median and 95th percentile, each divided by PgBouncer's. */
  readonly median: number;
  readonly tail: number;
  /** The share of the requests whose last read ran on a replica, from 0 to 1. */
  readonly replicaShare: number;
}

interface Visit {
  readonly title: string;
  readonly statements: readonly string[];
  readonly writer?: { readonly mix: Mix; readonly perSecond: number };
}

const LOOKUP = 'SELECT title FROM posts WHERE id = $1';
const COMMENT = "INSERT INTO comments (post_id, author_id, body) VALUES ($1, 1, 'Yes.')";
const REPORT = 'SELECT count(DISTINCT body) FROM comment_history WHERE id BETWEEN $1::int AND $1::int + 20000';
const PAGE: readonly string[] = new Array(10).fill(LOOKUP);
const commits = (perSecond: number) => ({ mix: { comment: 1 }, perSecond });

export const VISITS: readonly Visit[] = [
  { title: 'Ten reads, no writer', statements: PAGE },
  { title: 'Ten reads, 20 commits a second', statements: PAGE, writer: commits(20) },
  { title: 'Ten reads, 200 commits a second', statements: PAGE, writer: commits(200) },
  { title: 'One read, 200 commits a second', statements: [LOOKUP], writer: commits(200) },
  { title: 'Ten reads beside a batch job', statements: PAGE, writer: { mix: { batch: 1 }, perSecond: 8 } },
  { title: 'Read, write, read, read', statements: [LOOKUP, COMMENT, LOOKUP, LOOKUP] },
  { title: 'A report, 200 commits a second', statements: [REPORT], writer: commits(200) },
];

const WARM_UP_SECONDS = 1;
const PAUSE_MS = 5;

/** Repeats the visit for the environment's `seconds`, after a warm-up. */
export async function measureVisit(
  { title, statements, writer }: Visit,
  cluster: BenchCluster,
  pgbouncer: Endpoint,
  { seconds, setting }: BenchEnvironment,
): Promise<VisitorResult> {
  const time = async (client: pg.Client): Promise<number> => {
    await sleep(PAUSE_MS);
    const beganAtMs = performance.now();
    for (const sql of statements) await client.query(sql, [2 + Math.floor(Math.random() * 19_000)]);
    return performance.now() - beganAtMs;
  };
  const alternate = async (routed: pg.Client, pooled: pg.Client, forSeconds: number): Promise<VisitorResult> => {
    const [ours, theirs]: [number[], number[]] = [[], []];
    let onReplicas = 0;
    for (const endMs = performance.now() + forSeconds * 1000; performance.now() < endMs;) {
      ours.push(await time(routed));
      const [route] = Object.values((await routed.query('SHOW understudy.last_route')).rows[0]);
      if (!String(route).startsWith(`${cluster.primaryId}:`)) onReplicas += 1;
      theirs.push(await time(pooled));
    }
    const ratioAt = (share: number): number => quantile(ours, share) / quantile(theirs, share);
    const replicaShare = onReplicas / ours.length;
    return { title, pgbouncerMs: quantile(theirs, 0.5), median: ratioAt(0.5), tail: ratioAt(0.95), replicaShare };
  };
  const work = writer && [...writeScripts(writer.mix, setting.directory), '-R', String(writer.perSecond)];
  const load = { to: cluster.router, mode: 'extended', clients: 2, threads: 1 } as const;
  const [result] = await Promise.all([
    cluster.withClient(cluster.router, routed =>
      cluster.withClient(pgbouncer, async pooled => {
        await alternate(routed, pooled, WARM_UP_SECONDS);
        return await alternate(routed, pooled, seconds);
      }),
    ),
    work && runPgbench({ ...load, work, seconds: seconds + WARM_UP_SECONDS }, () => undefined),
  ]);
  return result;
}
