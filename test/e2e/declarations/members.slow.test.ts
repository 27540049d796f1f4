// Declarations in the files of members, which may differ for a while.

import { chmodSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { createScramVerifier, fenceServer } from '@understudy/postgres/instance';
import pg from 'pg';
import { describe, expect, onTestFinished, test } from 'vitest';
import { parse, stringify } from 'yaml';
import { EtcdCluster } from '../../support/etcd-fixture.ts';
import { type MemberService, MemberServiceFactory } from '../../support/member-services.ts';
import { expectSuccess } from '../../support/program.ts';
import { has } from '../../support/requirements.ts';
import { until } from '../../support/wait.ts';

async function prepare() {
  const directory = mkdtempSync(join(tmpdir(), 'understudy-declared-'));
  chmodSync(directory, 0o755);
  const etcd = await EtcdCluster.start(1);
  const services = await MemberServiceFactory.create(directory, etcd.endpoints, { provider: 'embedded' }, 'postgres');
  const members: MemberService[] = [];
  onTestFinished(async () => {
    await Promise.all(members.map(member => member.stop('SIGKILL')));
    for (const { data } of members) await fenceServer(data, 60_000);
    await etcd.stop();
    rmSync(directory, { recursive: true, force: true, maxRetries: 5 });
  });
  const start = async (name: string, settings: object): Promise<MemberService> => {
    const member = await services.write(name, null, settings);
    members.push(member);
    member.start();
    return member;
  };
  return { directory, etcd, start };
}

const configure = (member: MemberService, change: object): void =>
  writeFileSync(member.file, stringify({ ...parse(readFileSync(member.file, 'utf8')), ...change }));

async function query({ port, secrets }: MemberService, sql: string, login = {}): Promise<object[]> {
  const client = new pg.Client({ host: '127.0.0.1', port, user: 'postgres', password: secrets.superuser, ...login });
  await client.on('error', () => undefined).connect();
  return (await client.query(sql).finally(() => client.end())).rows;
}

/** A member records its file when it has done all that the file asks for. */
const waitForRecord = (on: MemberService, source: string, role: string) =>
  until(`the record of ${role} by ${source}`, async () => {
    const sql = `SELECT FROM understudy.declared_items WHERE source = '${source}' AND key::jsonb ->> 1 = '${role}'`;
    return (await query(on, sql, { database: 'understudy_agent' }).catch(() => [])).length > 0;
  });

describe.runIf(has('etcd'))('on several machines', () => {
  test("G14: every member's status has an alarm until one member's declarations are applied", async () => {
    const { start } = await prepare();
    const n1 = await start('n1', { initialMembers: 2 });
    const n2 = await start('n2', { initialMembers: 2 });
    await n1.waitForStatus('a healthy cluster', ({ verdict }) => verdict === 'healthy');
    configure(n2, { roles: { person: { logn: false } } });
    const status = await n1.waitForStatus('the alarm', ({ alarms }) =>
      alarms.some(({ code, member }) => code === 'declarations-not-applied' && member === 'n2'),
    );
    expect(status.verdict).toBe('degraded');
    configure(n2, { roles: { person: { login: false } } });
    await n1.waitForStatus('a healthy cluster', ({ verdict }) => verdict === 'healthy');
  });

  test("G16: a member's older or later file undoes no change", async () => {
    const { directory, start } = await prepare();
    const older = { app: { connectionLimit: 1 }, person: {} };
    const n1 = await start('n1', { initialMembers: 2, roles: older });
    const n2 = await start('n2', { initialMembers: 2, roles: older });
    for (const source of ['n1', 'n2']) await waitForRecord(n1, source, 'app');
    const { primary } = await n1.waitForStatus('a primary', status => status.primary !== null);
    const server = primary === 'n1' ? n1 : n2;
    const readRoles = () =>
      query(
        server,
        "SELECT rolname, rolcanlogin, rolconnlimit FROM pg_roles WHERE rolname IN ('app', 'person', 'intern') ORDER BY 1",
      );

    const newer = { ...older, app: { connectionLimit: 2 }, intern: {} };
    configure(n1, { roles: newer });
    await waitForRecord(server, 'n1', 'intern');
    await query(server, 'ALTER ROLE intern NOLOGIN');
    writeFileSync(join(directory, 'leaver.yaml'), 'roles: { person: { absent: true } }');
    expectSuccess(await (server === n1 ? n2 : n1).operate('apply', join(directory, 'leaver.yaml')));
    const expected = [
      { rolname: 'app', rolcanlogin: true, rolconnlimit: 2 },
      { rolname: 'intern', rolcanlogin: false, rolconnlimit: -1 },
    ];
    expect(await readRoles()).toEqual(expected);

    await start('n3', { initialMembers: 2, roles: older });
    await waitForRecord(server, 'n3', 'app');
    configure(n2, { roles: newer });
    await waitForRecord(server, 'n2', 'intern');
    expect(await readRoles()).toEqual(expected);
  });

  test("a cluster of format 1 keeps the password that its application's role has set itself", async () => {
    const { directory, etcd, start } = await prepare();
    const application = { user: 'app', database: 'app', passwordFile: join(directory, 'password') };
    writeFileSync(application.passwordFile, 'first');
    const member = await start('n1', { application });
    await waitForRecord(member, 'n1', 'app');
    await query(member, "DROP TABLE understudy.declared_items; ALTER ROLE app PASSWORD 'own'", {
      database: 'understudy_agent',
    });
    await member.stop();
    const key = btoa('/understudy/shop/state');
    const { kvs } = (await etcd.request(0, 'kv/range', { key })) as { kvs: [{ value: string }] };
    const stored = JSON.parse(atob(kvs[0].value));
    stored.content.state.applicationVerifier = createScramVerifier('first');
    await etcd.request(0, 'kv/put', { key, value: btoa(JSON.stringify(stored)) });

    member.start();
    await waitForRecord(member, 'n1', 'app');
    expect(await query(member, 'SELECT current_user', { user: 'app', password: 'own' })).toEqual([
      { current_user: 'app' },
    ]);
  });
});
