import { expect, it } from 'vitest';
import { createApi } from '../../src/api/create.ts';
import { deriveStatusToken } from '../../src/api/security.ts';
import { FakeClusterFacade } from './facade.ts';

const READS = ['/', '/status', '/status/', '/events', '/history', '/load', '/samples', '/plan?kind=pause', '/tour'];

it.each([
  ['127.0.0.1', 'auto', ['/plan?kind=pause']],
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

it.each(['auto', 'open'] as const)(
  'with httpReads: %s, who learns the names of tables from alarms and events',
  async reads => {
    const cluster = new FakeClusterFacade();
    const why = 'Block 1 of public.salaries is invalid';
    const alarm = { member: 'n1', code: 'primary-damaged', message: `Cause: ${why}.` };
    cluster.document = { ...cluster.document, alarms: [alarm] };
    Object.assign(cluster.emit('alarm', alarm.message), { inputs: { code: alarm.code, member: 'n1', why } });
    Object.assign(cluster.emit('decision', 'It empties public.salaries.'), { inputs: { namesObjects: true } });
    cluster.emit('declarations-applied', 'The role salaries was created.');
    cluster.emit('primary-elected', 'n2 is the primary.');
    const app = createApi(cluster, { host: '127.0.0.1', reads, dashboardDirectory: null, version: '0' });
    const read = async (headers: Record<string, string>): Promise<string[]> => {
      const stream = await app.request('/events', { headers: { ...headers, accept: 'text/event-stream' } });
      const reader = stream.body!.pipeThrough(new TextDecoderStream()).getReader();
      // The first chunk only sets the time between attempts.
      await reader.read();
      const { value } = await reader.read();
      await reader.cancel();
      const get = async (path: string) => await (await app.request(path, { headers })).text();
      return [await get('/status'), await get('/events'), value!];
    };
    const countNames = (texts: string[]) => texts.map(text => text.split('salaries').length - 1);
    expect(countNames(await read({ authorization: `Bearer ${cluster.token}` }))).toEqual([1, 4, 4]);
    const withoutToken = await read({});
    expect(countNames(withoutToken)).toEqual(reads === 'open' ? [1, 4, 4] : [0, 0, 0]);
    expect(withoutToken[1]).toContain('n2 is the primary.');
  },
);
