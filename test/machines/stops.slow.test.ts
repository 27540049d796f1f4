import pg from 'pg';
import { afterAll, beforeAll, describe, expect, onTestFinished, test } from 'vitest';
import type { StatusDocument } from '../../packages/server/src/api/types.ts';
import { expectSuccess } from '../support/program.ts';
import { has } from '../support/requirements.ts';
import { Machines } from './machines.ts';

describe.runIf(has('root', 'etcd', 'nft', 'ip'))('stopping services on several machines', () => {
  let machines: Machines;
  async function connect(): Promise<pg.Client> {
    const client = new pg.Client(machines.url(0));
    client.on('error', () => undefined);
    await client.connect();
    onTestFinished(() => client.end());
    return client;
  }
  const listAddresses = ({ members }: StatusDocument, role: string): string[] =>
    members.filter(member => member.role === role).map(({ id }) => machines.addressOf(id));

  beforeAll(async () => {
    machines = await Machines.start({ UNDERSTUDY_FAILOVER_HANG_TIMEOUT_MS: '20000' });
  }, 400_000);
  afterAll(() => machines?.stop());

  test('G11: a stopping primary keeps the unlogged tables that it can, and names the others', async () => {
    const before = await machines.whenHealthy();
    const [primary] = listAddresses(before, 'primary');
    const client = await connect();
    await client.query('create unlogged table kept as select 1 as n; create unlogged table used as select 2');
    await client.query('begin; table used');
    expect(await machines.stopService(primary!)).toBe(0);
    expect(machines.logs()).toMatch(/switchover EMPTIES unlogged tables: [^\n]*public\.used/);
    expect((await (await connect()).query('table kept')).rows).toEqual([{ n: 1 }]);
    machines.startService(primary!);
  }, 120_000);

  test('G2, G18: the last standby serves reads while writes wait, and needs no stopped replica to take over', async () => {
    const before = await machines.whenHealthy(120_000);
    const [[primary], [stopped, survivor]] = [listAddresses(before, 'primary'), listAddresses(before, 'replica')];
    await machines.stopService(stopped!);
    machines.lose(primary!);
    const index = machines.members.indexOf(survivor!);
    const isBlocked = ({ alarms }: StatusDocument): boolean => alarms.some(({ code }) => code === 'writes-blocked');
    const { alarms } = await machines.whenStatus('blocked writes', isBlocked, undefined, [index]);
    expect(JSON.stringify(alarms)).toContain('understudy config set whenAlone continue');
    const read = await (await connect()).query('select pg_is_in_recovery() as is_replica from pg_class limit 1');
    expect(read.rows).toEqual([{ is_replica: true }]);
    expectSuccess(await machines.command(index, 'config', 'set', 'whenAlone', 'continue'));
    expect((await (await connect()).query('create table alone as select 1')).rowCount).toBe(1);
  }, 180_000);
});
