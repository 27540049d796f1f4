// Produces the numbers for the README's three questions.
//
//     npm run bench -- blog [--seconds 8]
//
// All servers share one machine, so this shows the load on each, not their combined capacity. For that, see `npm run
// bench -- scaling`, which gives each server a fixed share of a core.

import { setTimeout as sleep } from 'node:timers/promises';
import { parseArgs } from 'node:util';
import { startCluster, type TestCluster } from 'pg-understudy/testing';
import { describeLastFailover, fetchMembers } from './cluster.ts';
import { BlogSite } from './site.ts';
import { formatReadsPerServer, quantile } from './stats.ts';
import type { TrafficPlan } from './traffic.ts';

const { values } = parseArgs({ options: { seconds: { type: 'string', default: '8' } } });
const SECONDS = Number(values.seconds);
/** The visitors pause long enough that their number, and not the latency, determines the load. */
const NORMAL_TRAFFIC: TrafficPlan = { visitors: 40, thinkMs: 500, readsPerWrite: 100, cookies: true };

const log = (line: string): void => void process.stdout.write(`${line}\n`);

const ms = (latencies: readonly number[], share: number): string => `${quantile(latencies, share).toFixed(1)} ms`;

async function findPrimary(cluster: TestCluster): Promise<string | undefined> {
  return (await cluster.members()).find(({ role }) => role === 'primary')?.id;
}

/** Returns the WAL position that each member has written (primary) or replayed (replica), in bytes. */
async function fetchWalPositions(cluster: TestCluster): Promise<ReadonlyMap<string, bigint>> {
  const parseLsn = (lsn: string | null): bigint => {
    const [high = '0', low = '0'] = lsn?.split('/') ?? [];
    return (BigInt(`0x${high}`) << 32n) | BigInt(`0x${low}`);
  };
  return new Map((await fetchMembers(cluster)).map(({ id, replayLsn }) => [id, parseLsn(replayLsn)]));
}

/** Runs one traffic plan, and prints the visitors' results and each server's load. */
async function measure(cluster: TestCluster, site: BlogSite, name: string, plan: TrafficPlan): Promise<void> {
  const wal = await fetchWalPositions(cluster);
  const start = performance.now();
  const { stats, before, after, seconds } = await site.run(plan, () => sleep(SECONDS * 1000));
  const written = await fetchWalPositions(cluster);
  const walSeconds = (performance.now() - start) / 1000;
  const { reads, writes, stale, latenciesMs } = stats;
  log(
    `${name}: ${(reads / seconds).toFixed(0)} pages/s, p50 ${ms(latenciesMs, 0.5)}, p99 ${ms(latenciesMs, 0.99)}; ${(writes / seconds).toFixed(1)} writes/s; stale ${stale}`,
  );
  log(`    reads/s answered: ${formatReadsPerServer(before, after, seconds)}`);
  const kilobytes = [...written].map(
    ([id, at]) => `${id} ${(Number(at - (wal.get(id) ?? at)) / 1024 / walSeconds).toFixed(1)}`,
  );
  log(`    kB/s of WAL written (${await findPrimary(cluster)}) or replayed: ${kilobytes.join('  ')}`);
}

async function measureDoubledTraffic(cluster: TestCluster, site: BlogSite): Promise<void> {
  log(
    `\nWhere writes and reads go, and what a replica more helps when traffic doubles (a hundred reads for a write; ${await findPrimary(cluster)} is the primary)`,
  );
  const viral = { ...NORMAL_TRAFFIC, visitors: NORMAL_TRAFFIC.visitors * 2 };
  // The first run would otherwise include the compilation of the code and the opening of connections.
  await site.run(viral, () => sleep(6_000));
  await measure(cluster, site, '1 replica, 40 visitors', NORMAL_TRAFFIC);
  await measure(cluster, site, '1 replica, 80 visitors', viral);
  await cluster.addReplica();
  // A new replica takes a while to receive its full share of reads.
  await site.run(viral, () => sleep(6_000));
  await measure(cluster, site, '2 replicas, 80 visitors', viral);
}

async function measureFailover(cluster: TestCluster, site: BlogSite): Promise<void> {
  log('\nThe primary is killed under traffic (40 visitors, a request every 100 ms each, one write for 20 reads)');
  const plan = { visitors: 40, thinkMs: 100, readsPerWrite: 20, cookies: true };
  const { stats } = await site.run(plan, async () => {
    await sleep(2_000);
    await cluster.killPrimary();
    await sleep(8_000);
  });
  const longest = Math.max(...stats.latenciesMs);
  const { reads, failedReads, writes, retriedWrites, failedWrites, stale } = stats;
  log(
    `${reads} pages, ${failedReads} failed, the longest took ${longest.toFixed(0)} ms; ${writes} writes, ${retriedWrites} retried, ${failedWrites} failed; stale ${stale}`,
  );
  log(await describeLastFailover(cluster));
}

async function measureFreshness(cluster: TestCluster): Promise<void> {
  log('\nThe author who publishes and looks (replicas replay each commit 250 ms late; every other request is a write)');
  const configurations = [
    ['eventual', false],
    ['session', true],
    ['strong', false],
  ] as const;
  for (const [consistency, cookies] of configurations) {
    const site = new BlogSite(cluster, consistency);
    const plan = { visitors: 8, thinkMs: 20, readsPerWrite: 1, cookies };
    const { stats, before, after, seconds } = await site.run(plan, async () => {
      await cluster.setLag(250);
      await sleep(SECONDS * 1000);
      await cluster.setLag(0);
    });
    const { stale, writes, latenciesMs } = stats;
    log(
      `${consistency}, ${cookies ? 'with the cookie' : 'without a cookie'}: ${stale} of ${writes} not seen by their authors; ` +
        `p50 ${ms(latenciesMs, 0.5)}, p99 ${ms(latenciesMs, 0.99)}; reads/s answered: ${formatReadsPerServer(before, after, seconds)}`,
    );
    await site.close();
  }
}

async function main(): Promise<void> {
  const cluster = await startCluster({ replicas: 1 });
  const site = new BlogSite(cluster, 'strong');
  await site.prepare();
  await measureDoubledTraffic(cluster, site);
  await measureFreshness(cluster);
  await measureFailover(cluster, site);
  await site.close();
  await cluster.stop();
}

main().catch((error: Error) => {
  process.stderr.write(`${error.stack}\n`);
  process.exit(1);
});
