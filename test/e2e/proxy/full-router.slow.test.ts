import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import pg from 'pg';
import { afterAll, beforeAll, expect, test } from 'vitest';
import { TestCluster } from '../../support/cluster.ts';
import { until } from '../../support/wait.ts';

let cluster: TestCluster;
const leaked: pg.Client[] = [];

async function connect(application: string): Promise<pg.Client> {
  const client = new pg.Client({ connectionString: cluster.url, application_name: application });
  await client.on('error', () => undefined).connect();
  return client;
}

const whenPrinted = (text: RegExp, ...command: string[]) =>
  until(`${text} in the output`, async () => text.test((await cluster.command(...command)).stdout));

beforeAll(async () => {
  cluster = await TestCluster.prepare();
  writeFileSync(join(cluster.parent, 'understudy.yaml'), JSON.stringify({ proxy: { workers: 2, maxClients: 20 } }));
  expect(await cluster.up('--replicas', '0')).toMatchObject({ code: 0 });
  for (let batch = 0; batch < 5; batch++)
    await Promise.allSettled(Array.from({ length: 10 }, async () => leaked.push(await connect('leaky'))));
});
afterAll(() => cluster.destroy());

test('an administrator gets in although an application has leaked as a superuser', async () => {
  const admin = await connect('pgAdmin');
  expect((await admin.query('SELECT 1 AS one')).rows).toEqual([{ one: 1 }]);
  await admin.end();
});

test("logs includes the router's log", async () => {
  await whenPrinted(/^router \| .*login failed.*53300/m, 'logs');
  await whenPrinted(/^\{"router":"router","message":".*53300/, 'logs', 'router', '--json');
});

test('G14: a full router is an alarm that names the largest user, and ends with the leak', async () => {
  const { verdict, alarms } = await cluster.waitForStatus(
    'the counts of both workers',
    ({ router }) =>
      router.full?.largest.clients === leaked.length && router.traffic?.refusedClients === 50 - leaked.length,
  );
  const command = '`understudy activity terminate --role postgres --application leaky --address 127.0.0.1`';
  expect(verdict).toBe('degraded');
  expect(alarms).toMatchObject([{ code: 'router-full', message: expect.stringContaining(command) }]);
  await whenPrinted(/leaky/, 'events', '--json');
  await Promise.all(leaked.map(client => client.end()));
  await cluster.waitForStatus('the end of the alarm', status => status.verdict === 'healthy');
  await whenPrinted(/accepts new clients again/, 'events', '--json');
});
