import { chmodSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { fenceServer } from '@understudy/postgres/instance';
import { expect, it, onTestFinished } from 'vitest';
import { parse, stringify } from 'yaml';
import { EtcdCluster } from '../../support/etcd-fixture.ts';
import { tryQuery } from '../../support/logins.ts';
import { type MemberService, MemberServiceFactory } from '../../support/member-services.ts';
import { expectSuccess } from '../../support/program.ts';
import { has } from '../../support/requirements.ts';

it.runIf(has('etcd') && process.platform === 'linux')(
  'members that are replaced as in a StatefulSet take a new durability, and report lower limits as pending',
  async () => {
    const directory = mkdtempSync(join(tmpdir(), 'understudy-values-'));
    chmodSync(directory, 0o755);
    const etcd = await EtcdCluster.start(1);
    const services = await MemberServiceFactory.create(directory, etcd.endpoints, { provider: 'embedded' }, 'postgres');
    const before = { durability: 'async', postgres: { max_connections: 300, max_worker_processes: 12 } };
    const after = { durability: undefined, postgres: { max_connections: 250 } };
    const write = (name: string) =>
      services.write(name, null, { initialMembers: 3, statefulSets: { m: 'members' }, ...before });
    const members = [await write('m0'), await write('m1'), await write('m2')] as const;
    onTestFinished(async () => {
      await Promise.all(members.map(member => member.stop()));
      for (const { data } of members) await fenceServer(data, 60_000);
      await etcd.stop();
      rmSync(directory, { recursive: true, force: true, maxRetries: 5 });
    });
    const start = async (member: MemberService): Promise<void> => {
      member.start();
      await member.waitForStatus('health', s => s.verdict === 'healthy' && s.members.every(m => !m.catchingUp));
    };
    await Promise.all(members.map(start));
    for (const member of members.toReversed()) {
      await member.stop();
      writeFileSync(member.file, stringify({ ...parse(readFileSync(member.file, 'utf8')), ...after }));
      await start(member);
    }

    const [m0] = members;
    const { durability } = await m0.waitForStatus('pending limits', s =>
      s.members.every(m => m.pendingRestart?.join() === 'max_connections,max_worker_processes'),
    );
    expect(durability).toMatchObject({ mode: 'quorum', protected: true });
    expectSuccess(await m0.operate('cluster', 'restart'));
    const limits = "SELECT current_setting('max_connections') || ' ' || current_setting('max_worker_processes')";
    for (const { port, secrets } of members)
      expect(await tryQuery({ port, user: 'postgres', password: secrets.superuser }, limits)).toBe('250 8');
    expect((await m0.operate('cluster', 'restart')).stdout).toBe('No server needs a restart.\n');
  },
  240_000,
);
