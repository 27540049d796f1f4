import { appendFileSync } from 'node:fs';
import { join } from 'node:path';
import pg from 'pg';
import { afterAll, beforeAll, describe, expect, test } from 'vitest';
import { expectSuccess } from '../support/program.ts';
import { has } from '../support/requirements.ts';
import { until } from '../support/wait.ts';
import { Machines } from './machines.ts';

describe.runIf(has('root', 'etcd', 'nft', 'ip'))('settings on several machines', () => {
  let machines: Machines;
  async function query(proxy: 0 | 1, text: string): Promise<unknown> {
    const client = new pg.Client(machines.url(proxy));
    await client.connect();
    return (await client.query({ text, rowMode: 'array' }).finally(() => client.end())).rows[0]?.[0];
  }
  const showConsistency = (proxy: 0 | 1) => query(proxy, 'show understudy.consistency');

  beforeAll(async () => {
    machines = await Machines.start({ UNDERSTUDY_FAILOVER_HANG_TIMEOUT_MS: '20000' });
  }, 400_000);
  afterAll(() => machines?.stop());

  test('G19: `config set` reaches every proxy, including one that was down', async () => {
    const second = machines.proxies[1]!;
    expect((await machines.whenHealthy()).settingsWarning).toBeUndefined();
    await machines.stopService(second);
    expectSuccess(await machines.command(1, 'config', 'set', 'consistency', 'session'));
    expect(await showConsistency(0)).toContain('session');
    machines.startService(second);
    expect(await until('the second proxy serves', () => showConsistency(1).catch(() => null))).toContain('session');
    expect((await machines.command(2, 'config', 'get', 'consistency')).stdout).toMatch(/p1 +session +config set/);
  });

  test('G11: ALTER SYSTEM does not succeed while the primary cannot store the change', async () => {
    const address = machines.addressOf((await machines.whenHealthy()).primary!);
    const alter = () => query(0, "alter system set work_mem = '9MB'");
    machines.network.cut(address, machines.etcd);
    await expect(alter()).rejects.toMatchObject({ code: '08007' });
    machines.network.heal(address);
    await machines.whenHealthy();
    await alter();
    await until('the stored value', async () => (await machines.settings(0)).cluster['work_mem'] === '9MB');
  }, 120_000);

  test("G19: every member reports a member's file that disagrees, and `config set` applies it", async () => {
    const file = join(machines.network.directory, 'machines', machines.members[2]!, 'member.yaml');
    appendFileSync(file, 'whenAlone: block\npriority: 5\n');
    const { settingsWarning } = await machines.whenStatus(
      'a warning',
      status => !!status.settingsWarning,
      undefined,
      [0],
    );
    expect(settingsWarning).toMatch(/On n3: whenAlone .*config set whenAlone block.*priority waits for a restart/);
    expectSuccess(await machines.command(0, 'config', 'set', 'whenAlone', 'block'));
    const { members, primary, settingsWarning: remaining } = await machines.whenHealthy();
    expect(remaining).not.toContain('whenAlone');

    for (const { id, role } of members) if (role !== 'primary') machines.lose(machines.addressOf(id));
    await machines.whenStatus('writes block', ({ alarms }) => alarms.some(({ code }) => code === 'writes-blocked'));
    const survivor = machines.members.indexOf(machines.addressOf(primary!));
    expectSuccess(await machines.command(survivor, 'config', 'set', 'whenAlone', 'continue'));
    await query(0, 'create table alone ()');
  });
});
