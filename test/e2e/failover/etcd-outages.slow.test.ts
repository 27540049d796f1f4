// Two members and a proxy keep serving through each way in which etcd can fail.

import { type ChildProcess, spawn } from 'node:child_process';
import { once } from 'node:events';
import { chmodSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { fenceServer } from '@understudy/postgres/instance';
import pg from 'pg';
import { afterAll, afterEach, beforeAll, describe, expect, it } from 'vitest';
import type { StatusDocument } from '../../../packages/server/src/api/types.ts';
import { UNDERSTUDY_BIN } from '../../support/cluster.ts';
import { EtcdCluster } from '../../support/etcd-fixture.ts';
import { freePort } from '../../support/free-port.ts';
import { type MemberService, MemberServiceFactory } from '../../support/member-services.ts';
import { expectSuccess } from '../../support/program.ts';
import { has } from '../../support/requirements.ts';
import { until } from '../../support/wait.ts';

describe.runIf(has('etcd'))('a cluster whose etcd', () => {
  let directory: string;
  let etcd: EtcdCluster;
  let primary: MemberService;
  let replica: MemberService;
  let proxy: ChildProcess | undefined;
  let proxyPort: number;
  let before: StatusDocument;

  const query = async (port: number, sql: string): Promise<pg.QueryResultRow[]> => {
    const client = new pg.Client({ host: '127.0.0.1', port, user: 'postgres', password: primary.secrets.superuser });
    await client.connect();
    return (await client.query(sql).finally(() => client.end())).rows;
  };
  const stopProxy = async (): Promise<void> => {
    if (proxy?.kill()) await once(proxy, 'exit');
  };
  const restartProxy = async (): Promise<void> => {
    await stopProxy();
    proxy = spawn(process.execPath, [UNDERSTUDY_BIN, 'proxy', '--config', join(directory, 'proxy.yaml')], {
      stdio: ['ignore', 'ignore', 'pipe'],
    });
    let [log, lastError] = ['', ''];
    proxy.stderr!.on('data', text => (log += text));
    const write = () =>
      query(proxyPort, 'insert into notes values (1)').catch(error => void (lastError = String(error)));
    await until('a write through the proxy', write, undefined, () => `${lastError}\n${log}`);
  };
  const signalEtcd = (signal: NodeJS.Signals): Promise<unknown> => Promise.all([0, 1].map(i => etcd.signal(i, signal)));
  const startEtcd = (): void => [0, 1].forEach(i => etcd.startNode(i));
  const healthy = (member: MemberService): Promise<StatusDocument> =>
    member.waitForStatus('health', ({ verdict, durability }) => verdict === 'healthy' && durability.protected);
  const waitForCheck = (member: MemberService, path: string, code: number): Promise<unknown> =>
    until(`${code} for ${path}`, async () => (await member.check(path)) === code);
  const checks = (member: MemberService): Promise<unknown> =>
    Promise.all(['primary', 'replica', 'health', 'readiness'].map(path => member.check(path)));
  const expectTraffic = async (): Promise<void> => {
    expect([await checks(primary), await checks(replica)]).toEqual([
      [200, 503, 200, 200],
      [503, 200, 200, 200],
    ]);
    await query(proxyPort, 'insert into notes values (1)');
  };
  const expectOutage = async (cause: RegExp, alarm: string): Promise<void> => {
    for (const member of [primary, replica]) {
      const status = await member.waitForStatus(String(cause), ({ summary }) => cause.test(summary));
      expect(status).toMatchObject({ verdict: 'degraded', alarms: [{ code: alarm }] });
      expect(status.members.map(({ state }) => state).sort()).toEqual(['running', 'unknown']);
    }
    await expectTraffic();
  };

  beforeAll(async () => {
    directory = mkdtempSync(join(tmpdir(), 'understudy-outage-'));
    chmodSync(directory, 0o755);
    etcd = await EtcdCluster.start(2);
    const services = await MemberServiceFactory.create(directory, etcd.endpoints, { provider: 'embedded' }, 'postgres');
    primary = await services.write('n1', null, { initialMembers: 2 });
    replica = await services.write('n2', null, { initialMembers: 2 });
    for (const member of [primary, replica]) member.start();
    before = await healthy(primary);
    if (before.primary !== primary.name) [primary, replica] = [replica, primary];
    await query(primary.port, 'create table notes (n int)');
    proxyPort = await freePort();
    const settings = {
      cluster: 'shop',
      name: 'p1',
      data: join(directory, 'p1'),
      host: '127.0.0.1',
      port: proxyPort,
      secrets: join(directory, 'secrets.json'),
      etcd: { endpoints: etcd.endpoints },
    };
    writeFileSync(join(directory, 'proxy.yaml'), JSON.stringify(settings));
    await restartProxy();
  });
  afterEach(async () => {
    const identify = ({ term, members }: StatusDocument): unknown => [
      term,
      members.map(member => member.postmasterPid),
    ];
    for (const member of [primary, replica]) expect(identify(await healthy(member))).toEqual(identify(before));
  });
  afterAll(async () => {
    await stopProxy();
    for (const member of [replica, primary]) await member.stop();
    for (const { data } of [replica, primary]) await fenceServer(data, 60_000);
    await etcd.stop();
    rmSync(directory, { recursive: true, force: true, maxRetries: 5 });
  });

  it('hangs for longer than any report holds, serves', async () => {
    await signalEtcd('SIGSTOP');
    await expectOutage(/heard nothing from etcd for (1[7-9]|[2-5]\d) s/, 'store-unheard');
    await signalEtcd('SIGCONT');
  });

  it('has no quorum serves, but a primary that cannot commit fails its check (G3)', async () => {
    await etcd.signal(1, 'SIGKILL');
    await expectOutage(/etcd has no quorum/, 'store-unheard');
    const [receiver] = await query(replica.port, 'select pid from pg_stat_wal_receiver');
    process.kill(receiver!['pid'], 'SIGSTOP');
    await waitForCheck(primary, 'primary', 503);
    const waiting = await query(primary.port, `select from pg_stat_activity where wait_event = 'SyncRep'`);
    process.kill(receiver!['pid'], 'SIGCONT');
    expect(waiting.length).toBeLessThanOrEqual(3);
    await waitForCheck(primary, 'primary', 200);
    etcd.startNode(1);
  });

  it('is out of space serves, also through a restarted proxy', async () => {
    const { header } = await etcd.request(0, 'maintenance/status', {});
    const alarm = { memberID: (header as { member_id: string }).member_id, alarm: 'NOSPACE' };
    await etcd.request(0, 'maintenance/alarm', { ...alarm, action: 'ACTIVATE' });
    await expectOutage(/NOSPACE/, 'store-full');
    await restartProxy();
    await etcd.request(0, 'maintenance/alarm', { ...alarm, action: 'DEACTIVATE' });
  });

  it('is down serves, also after all services have restarted', async () => {
    await signalEtcd('SIGKILL');
    await expectOutage(/heard nothing from etcd/, 'store-unheard');
    for (const member of [primary, replica]) {
      await member.stop('SIGKILL');
      member.start();
      await waitForCheck(member, 'health', 200);
    }
    await restartProxy();
    await expectTraffic();
    startEtcd();
  });

  it('is restored serves, and uses the snapshot only if it has the latest state', async () => {
    await signalEtcd('SIGKILL');
    const restoreOld = etcd.snapshot();
    startEtcd();
    await etcd.waitUntilHealthy();
    await healthy(primary);
    expectSuccess(await primary.operate('switchover', '--yes'));
    [primary, replica] = [replica, primary];
    before = await healthy(primary);
    await healthy(replica);
    await query(proxyPort, 'insert into notes values (1)');
    await signalEtcd('SIGKILL');
    const restoreLatest = etcd.snapshot();
    restoreOld();
    startEtcd();
    await expectOutage(/restored from an old snapshot/, 'store-rolled-back');
    await restartProxy();
    await signalEtcd('SIGKILL');
    restoreLatest();
    startEtcd();
  });
});
