// Machines are lost during a major upgrade. test/long/maintenance.slow.test.ts has the upgrade that succeeds.

import { existsSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import pg from 'pg';
import { afterAll, beforeAll, describe, expect, test } from 'vitest';
import { expectSuccess } from '../support/program.ts';
import { has } from '../support/requirements.ts';
import { until } from '../support/wait.ts';
import { Machines } from './machines.ts';

const UPGRADE = ['cluster', 'upgrade', '--postgres', '18', '--yes'];
const VERSION_AND_ROWS = "SELECT current_setting('server_version_num')::int / 10000 || ' ' || count(*) FROM t";

describe.runIf(has('root', 'etcd', 'nft', 'ip', 'micromamba'))('a major upgrade', { timeout: 400_000 }, () => {
  let machines: Machines;
  async function query(text: string): Promise<unknown> {
    const client = new pg.Client(machines.url());
    await client.connect();
    return (await client.query({ text, rowMode: 'array' }).finally(() => client.end())).rows[0]?.[0];
  }
  async function findRoles() {
    const primary = (await machines.whenHealthy()).primary!;
    await machines.whenStatus('no pending step', status => !status.majorUpgrade?.pending.length);
    return { primary, address: machines.addressOf(primary), other: Number(primary.slice(1)) % 3 };
  }

  beforeAll(async () => {
    machines = await Machines.start({ UNDERSTUDY_PROVIDER: 'conda', UNDERSTUDY_POSTGRES_MAJOR: '17' });
    await query('CREATE TABLE t AS SELECT 1 AS n');
  }, 400_000);
  afterAll(() => machines?.stop());

  test('G18: the replicas cancel it and fail over if the primary is lost while pg_upgrade links its files', async () => {
    const { primary, address, other } = await findRoles();
    const upgrading = machines.command(other, ...UPGRADE);
    const data = join(machines.network.directory, 'data', primary, 'members', primary, 'data');
    const disabled = join(data, 'global/pg_control.old');
    await Promise.race([until('linked files', () => existsSync(disabled), 120_000), upgrading.then(expectSuccess)]);
    machines.lose(address);
    // The lost machine cannot remove pg_upgrade's socket directory, which is in the /tmp that all machines share.
    const options = readFileSync(join(data, 'postmaster.opts'), 'utf8');
    rmSync(/\/tmp\/understudy-upgrade-\w+/.exec(options)![0], { recursive: true, force: true });
    expect(await upgrading).toMatchObject({
      code: 1,
      stderr: expect.stringContaining(`${primary} stopped responding`),
    });
    await query('INSERT INTO t VALUES (2)');
    machines.revive(address);
    await machines.whenHealthy();
    expect(await query(VERSION_AND_ROWS)).toBe('17 2');
  });

  test('G3: the replicas roll it back without the upgraded primary, which later returns to the old version', async () => {
    const { address, other } = await findRoles();
    const before = await query(VERSION_AND_ROWS);
    const upgrading = machines.command(other, ...UPGRADE);
    await machines.whenStatus(
      'the new version',
      ({ majorUpgrade, verdict }) => majorUpgrade?.step === 'upgraded' && verdict !== 'no-primary',
      120_000,
      [other],
    );
    machines.lose(address);
    expectSuccess(await machines.command(other, 'cluster', 'upgrade', '--rollback', '--yes'));
    expect((await upgrading).code).toBe(1);
    expect(await query(VERSION_AND_ROWS)).toBe(before);
    machines.revive(address);
    expect((await machines.whenHealthy()).members.map(({ version }) => version?.slice(0, 2))).toEqual([
      '17',
      '17',
      '17',
    ]);
  });

  test("a rollback is refused for another machine's settings before any server stops", async () => {
    const { primary, other } = await findRoles();
    expectSuccess(await machines.command(other, ...UPGRADE));
    const listPids = async () => (await machines.whenHealthy()).members.map(({ postmasterPid }) => postmasterPid);
    const pids = await listPids();
    const file = join(machines.network.directory, 'data', primary, 'members', primary, 'data', 'user.conf');
    writeFileSync(file, 'io_workers = 4\n');
    for (const flag of ['--dry-run', '--yes'])
      expect(await machines.command(other, 'cluster', 'upgrade', '--rollback', flag)).toMatchObject({
        code: 6,
        stderr: expect.stringMatching(new RegExp(`on ${primary}.*io_workers`, 's')),
      });
    expect(await listPids()).toEqual(pids);
  });
});
