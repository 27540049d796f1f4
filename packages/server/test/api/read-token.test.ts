import { expect, it } from 'vitest';
import { createApi } from '../../src/api/create.ts';
import { deriveStatusToken } from '../../src/api/security.ts';
import { FakeClusterFacade } from './facade.ts';

const READS = ['/', '/status', '/status/', '/events', '/history', '/load', '/samples', '/plan?kind=pause', '/tour'];

it.each([
  ['127.0.0.1', 'auto', []],
  ['0.0.0.0', 'open', []],
  ['0.0.0.0', 'auto', READS],
  ['127.0.0.1', 'token', [...READS, '/metrics']],
] as const)('on %s with httpReads: %s, the token is needed for %j', async (host, reads, guarded) => {
  const cluster = new FakeClusterFacade();
  const app = createApi(cluster, { host, reads, dashboardDirectory: null, version: '0' });
  const refused = async (headers: Record<string, string>): Promise<string[]> => {
    const paths = [...READS, '/metrics', '/primary', '/liveness'];
    const responses = await Promise.all(paths.map(path => app.request(path, { headers })));
    return paths.filter((_, i) => responses[i]?.status === 401);
  };
  expect(await refused({})).toEqual(guarded);
  expect(await refused({ authorization: `Bearer ${cluster.token}` })).toEqual([]);
  const headers = { authorization: `Bearer ${deriveStatusToken(cluster.token)}` };
  expect(await refused(headers)).toEqual(guarded.filter(path => !/status|load/.test(path)));
  expect((await app.request('/url', { headers })).status).toBe(401);
  expect((await app.request('/switchover', { method: 'POST', headers })).status).toBe(401);
});
