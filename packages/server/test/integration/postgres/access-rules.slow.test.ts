// Compares who may log in through a proxy, directly on a member, and on a server whose pg_hba.conf is the rules' text.

import { mkdirSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { installTlsFiles } from '@understudy/postgres/client';
import { parseAccessRules, withAccessBlock, withManagedHbaRules } from '@understudy/postgres/config';
import { PostgresServer } from '@understudy/postgres/instance';
import { ProxyServer } from '@understudy/proxy';
import { afterAll, beforeAll, describe, expect, onTestFinished, test } from 'vitest';
import { type Login, tryQuery } from '../../../../../test/support/logins.ts';
import {
  createSandbox,
  type Sandbox,
  sql,
  startPrimary,
  type TestMember,
} from '../../../../../test/support/postgres-fixture.ts';
import { ManualTopology, testProxyOptions, topologyWithPrimary } from '../../../../../test/support/proxy-fixture.ts';
import {
  type CertificateWithKey,
  createCertificateAuthority,
  issueMachineCertificate,
  issueRouterCertificate,
} from '../../../src/certificates/authority.ts';
import { loadHba } from './ruled-proxy.ts';

/** The first is the address of the router and the members. */
const ADDRESSES = ['127.0.0.1', '127.0.0.2', '127.0.0.3', '127.0.0.4'];
const TLS = { rejectUnauthorized: false };
const SCRAM = 'scram-sha-256';
const SEEDS = Array.from({ length: Number(process.env['ACCESS_SEEDS'] ?? 8) }, (_, index) => index + 1);

/** A list has either names or a group, because pg_hba.conf cannot express their intersection. */
function generateRules(seed: number): string[] {
  let state = Math.imul(seed, 0x9e3779b1);
  const pick = <T>(...choices: T[]): T => {
    state = (Math.imul(state, 1664525) + 1013904223) >>> 0;
    return choices[Math.floor((state / 2 ** 32) * choices.length)]!;
  };
  const roles = pick(['ann', 'bob', 'ann,bob'], ['ann', 'bob'], ['+staff']);
  const databases = roles.length > 1 ? ['ann', 'postgres', 'sameuser'] : ['ann', 'postgres'];
  const rules = Array.from({ length: pick(3, 4, 5, 6) }, () => {
    const logins = `${pick('all', 'all', ...databases)} ${pick('all', ...roles)}`;
    const addresses = pick(['127.0.0.1/32'], ['127.0.0.2/32'], ['127.0.0.2/31'], ['all'], ['0.0.0.0/0', '::/0']);
    const types = pick(['host'], ['host'], ['hostssl'], ['hostnossl'], ['hostssl', 'hostnossl']);
    const method = pick(SCRAM, 'reject');
    return types.flatMap(type => addresses.map(address => `${type} ${logins} ${address} ${method}`));
  });
  return [...rules.flat(), ...pick([], ['host all all all reject'], [`host all all all ${SCRAM}`])];
}

describe.runIf(process.platform === 'linux')('the first matching access rule decides', () => {
  let sandbox: Sandbox;
  let clients: CertificateWithKey;
  let machine: CertificateWithKey & { ca: string };
  let plain: TestMember;
  let withTls: TestMember;
  let withoutTls: TestMember;

  async function startServer(id: string, hasTls: boolean): Promise<TestMember> {
    let member = await sandbox.member(id);
    if (hasTls) {
      const at = (part: string): string => join(sandbox.directory, part);
      const tlsDirectory = join(member.spec.paths.memberDirectory, 'tls');
      mkdirSync(member.spec.paths.memberDirectory, { recursive: true });
      for (const [part, text] of Object.entries(machine)) writeFileSync(at(part), text, { mode: 0o600 });
      await installTlsFiles(sandbox.account, { ca: at('ca'), cert: at('cert'), key: at('key') }, tlsDirectory);
      const spec = { ...member.spec, settings: { ...member.spec.settings, tlsDirectory } };
      member = { ...member, spec, server: new PostgresServer(spec, () => undefined) };
    }
    await startPrimary(member);
    await sql(member, 'CREATE DATABASE ann');
    await sql(
      member,
      `CREATE ROLE staff; CREATE ROLE ann LOGIN PASSWORD 'pw' IN ROLE staff; CREATE ROLE bob LOGIN PASSWORD 'pw';
      SET password_encryption = md5; CREATE ROLE legacy LOGIN PASSWORD 'pw'`,
    );
    return member;
  }

  const toText = (rules: readonly string[]): string => [`host all postgres all ${SCRAM}`, ...rules, ''].join('\n');

  /** Gives the rules to the member, and returns the port of a proxy that has no connections from earlier rules. */
  async function apply(member: TestMember, rules: readonly string[]): Promise<number> {
    const text = toText(rules);
    await loadHba(
      member,
      withManagedHbaRules(withAccessBlock('', { version: 1, text }, member === withTls), member.spec),
    );
    const parsed = parseAccessRules(text);
    const topology = Object.assign(new ManualTopology(topologyWithPrimary(1, member, [])), {
      accessRules: () => parsed,
    });
    const tls = { ...machine, clientCa: clients.cert, isClientCertOptional: true, required: false };
    const proxy = new ProxyServer(
      testProxyOptions({ tls, ...(member === withTls && { serverTls: machine }) }),
      topology,
    );
    onTestFinished(() => proxy.stop());
    return (await proxy.start()).port;
  }

  async function admits(target: TestMember | number, login: Omit<Login, 'port'>): Promise<boolean> {
    const answer = await tryQuery({ port: typeof target === 'number' ? target : target.spec.settings.port, ...login });
    expect(answer).toMatch(/admitted|pg_hba|valid client certificate/);
    return answer === 'admitted';
  }

  beforeAll(async () => {
    sandbox = await createSandbox('embedded');
    const authority = await createCertificateAuthority('main', Date.now());
    clients = await createCertificateAuthority('clients', Date.now());
    const { cert, key } = await issueMachineCertificate(authority, '127.0.0.1', Date.now());
    machine = { ca: authority.cert, cert, key };
    plain = await startServer('n1', true);
    withTls = await startServer('n2', true);
    withoutTls = await startServer('n3', false);
  });
  afterAll(async () => {
    for (const member of [plain, withTls, withoutTls]) await member?.server.fence();
    await sandbox?.close();
  });

  test.each(
    [
      [`host all ann 127.0.0.2/32 ${SCRAM}`, 'host all all all reject'],
      [`host all ann 127.0.0.2/32 ${SCRAM}`, 'host all +staff all reject'],
      [`host ann all 127.0.0.2/32 ${SCRAM}`, 'host all bob all reject', `host all all all ${SCRAM}`],
      ['host all bob 127.0.0.2/31 reject', `host all all 127.0.0.2/32 ${SCRAM}`],
      [`host all bob 127.0.0.2/32 ${SCRAM}`, 'host all +staff 0.0.0.0/0 reject', 'host all +staff ::/0 reject'],
      ['host all +staff 0.0.0.0/0 reject', 'host all +staff ::/0 reject', `host all all all ${SCRAM}`],
      ...SEEDS.map(generateRules),
    ].map(rules => ({ rules })),
  )('under list %#', async ({ rules }) => {
    await loadHba(plain, toText(rules));
    const proxies = [await apply(withTls, rules), await apply(withoutTls, rules)];
    const differences: string[] = [];
    for (const user of ['ann', 'bob'])
      for (const database of ['ann', 'postgres']) {
        const compare = async (
          how: string,
          target: TestMember | number,
          login: Omit<Login, 'port'>,
          wanted: boolean,
        ) => {
          if ((await admits(target, { user, database, ...login })) !== wanted)
            differences.push(`${user} in ${database} from ${login.from} ${how} is ${wanted ? 'refused' : 'admitted'}`);
        };
        let isAdmittedSomewhere = false;
        for (const from of ADDRESSES)
          for (const ssl of [TLS, false]) {
            const login = { from, ssl };
            const wanted = await admits(plain, { user, database, ...login });
            isAdmittedSomewhere ||= wanted;
            for (const proxy of proxies) await compare('through a proxy', proxy, login, wanted);
            if (ssl) await compare('directly', withTls, login, wanted);
            else if (from !== ADDRESSES[0]) {
              await compare('directly without TLS', withTls, login, false);
              await compare('on a member without TLS', withoutTls, login, wanted);
            }
          }
        for (const from of ADDRESSES)
          await compare('as a router', withTls, { from, ssl: { ...TLS, ...machine } }, isAdmittedSomewhere);
        await compare('as a router without TLS', withoutTls, { from: '127.0.0.1' }, isAdmittedSomewhere);
      }
    expect(differences, rules.join('\n')).toEqual([]);
  });

  test.each([SCRAM, 'reject'])("md5 and cert rules work after a %s rule for the router's address", async method => {
    const proxy = await apply(withTls, [
      `host all all 127.0.0.1/32 ${method}`,
      'host all bob all reject',
      'host all legacy 127.0.0.2/32 md5',
      'hostssl all ann,bob 127.0.0.2/32 cert',
      'host all all all reject',
    ]);
    const ssl = { ...TLS, ...(await issueRouterCertificate(clients, ['ann'], Date.now())) };
    expect(await admits(proxy, { user: 'legacy', from: '127.0.0.2' })).toBe(true);
    expect(await admits(proxy, { user: 'ann', from: '127.0.0.2', password: 'none', ssl })).toBe(true);
    for (const from of ADDRESSES)
      expect(
        await tryQuery({
          port: withTls.spec.settings.port,
          user: 'bob',
          password: 'none',
          from,
          ssl: { ...TLS, ...machine },
        }),
      ).not.toBe('admitted');
  });
});
