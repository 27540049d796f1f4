import { afterAll, beforeAll, expect, it } from 'vitest';
import { clientUrl } from '../../../examples/blog/src/cluster.ts';
import { BlogSite } from '../../../examples/blog/src/site.ts';
import { startCluster, type TestCluster } from '../../../packages/server/src/testing/index.ts';
import { until } from '../../support/wait.ts';

let cluster: TestCluster;

beforeAll(async () => {
  cluster = await startCluster();
});
afterAll(() => cluster.stop());

it('the primary dies under blog traffic: no reader sees an error, and authors retry at most once and see their own posts', async () => {
  const blog = new BlogSite(clientUrl(cluster), 'strong');
  await blog.prepare();
  const traffic = blog.createTraffic({ visitors: 20, thinkMs: 10, readsPerWrite: 5, cookies: true });
  traffic.start();
  const waitForMoreReads = (more: number): Promise<true> => {
    const reads = (): number => Object.values(blog.pool.routes.reads).reduce((sum, n) => sum + n, 0);
    const wanted = reads() + more;
    return until(`${more} reads`, () => reads() >= wanted);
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
