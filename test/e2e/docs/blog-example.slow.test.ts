import { readFileSync } from 'node:fs';
import { afterAll, beforeAll, expect, it, onTestFinished } from 'vitest';
import { BlogSite } from '../../../examples/blog/src/site.ts';
import { fetchReadCounts } from '../../../examples/blog/src/stats.ts';
import { startCluster, type TestCluster } from '../../../packages/server/src/testing/index.ts';
import { until } from '../../support/wait.ts';

let cluster: TestCluster;

beforeAll(async () => {
  // A slow test machine must not change the server that a read goes to.
  cluster = await startCluster({ settings: { routing: { freshWaitMs: 1000 } } });
});
afterAll(() => cluster.stop());

it("the guide to consistency shows the blog's cookie code", () => {
  const read = (path: string): string => readFileSync(new URL(`../../../${path}`, import.meta.url), 'utf8');
  const [code] = /^export function.*/ms.exec(read('examples/blog/src/session-cookie.ts'))!;
  expect(read('docs/consistency.md')).toContain(code);
});

it('G4: the cookie shows an author their post through another pool, and a forged cookie is ignored', async () => {
  const [writer, reader] = [new BlogSite(cluster, 'session'), new BlogSite(cluster, 'session')];
  onTestFinished(async () => void (await Promise.all([writer.close(), reader.close(), cluster.resumeReplication()])));
  await writer.prepare();
  const readOnReplica = '/* understudy:consistency=strong */ select from posts where pg_is_in_recovery()';
  await until('a read on a replica', async () => (await reader.pool.query(readOnReplica)).rowCount);
  await cluster.pauseReplication();
  const { headers } = await writer.app.request('/posts', { method: 'POST', body: new URLSearchParams({ title: 'A' }) });
  const cookie = headers.get('set-cookie')!.split(';')[0]!;
  const getStatus = async (sent: string) =>
    (await reader.app.request(headers.get('location')!, { headers: { cookie: sent } })).status;
  expect(await getStatus('')).toBe(404);
  expect(await getStatus(cookie.replace('%3A0%2F', '%3AFF%2F'))).toBe(404);
  expect(await getStatus(cookie)).toBe(200);
});

it('the primary dies under blog traffic: no reader sees an error, and authors retry at most once and see their own posts', async () => {
  const blog = new BlogSite(cluster, 'strong');
  await blog.prepare();
  const traffic = blog.createTraffic({ visitors: 20, thinkMs: 10, readsPerWrite: 5, cookies: true });
  traffic.start();
  const waitForMoreReads = async (more: number): Promise<void> => {
    const reads = async () => Object.values((await fetchReadCounts(blog.pool)).reads).reduce((sum, n) => sum + n, 0);
    const wanted = (await reads()) + more;
    await until(`${more} reads`, async () => (await reads()) >= wanted);
  };
  await waitForMoreReads(500);
  expect(await cluster.killPrimary()).not.toBe('n1');
  await waitForMoreReads(500);
  await traffic.stop();
  const { reads, writes, failedReads, failedWrites, stale, retriedWrites, maxRetriesPerAuthor } = traffic.takeStats();
  expect({ failedReads, failedWrites, stale }).toEqual({ failedReads: 0, failedWrites: 0, stale: 0 });
  expect(reads).toBeGreaterThan(500);
  expect(maxRetriesPerAuthor).toBeLessThanOrEqual(1);
  expect(writes).toBeGreaterThan(retriedWrites);
  await blog.close();
});
