import { existsSync, mkdirSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { type MemberSpec, UnderstudyError } from '@understudy/core/cluster';
import { describe, expect, test } from 'vitest';
import { testDirectory, threeMembers } from '../../../store/test/fixture.ts';
import { createSecrets } from '../../src/cluster-dir/secrets.ts';
import { buildMemberSpec, withMemberUpserted } from '../../src/provision/membership.ts';
import { formatExampleConfig } from '../../src/settings/example.ts';
import { loadServiceSettings, type ServiceSettings } from '../../src/settings/service.ts';
import { runMemberService } from '../../src/supervisor/run-member.ts';

const MINIMAL = 'name: n1\nsecrets: secrets.json\netcd: { endpoints: ["http://10.0.0.1:2379"] }\n';

async function load(text: string, env: Record<string, string> = {}) {
  const directory = testDirectory();
  writeFileSync(join(directory, 'member.yaml'), text);
  return { directory, settings: await loadServiceSettings(directory, 'member.yaml', env) };
}

async function refusalOf(text: string): Promise<string> {
  try {
    await load(text);
  } catch (error) {
    if (error instanceof UnderstudyError) return `${error.code}: ${error.message}`;
  }
  return 'none';
}

describe("a service's configuration file", () => {
  test("needs a name, secrets and etcd, and resolves paths against the file's directory", async () => {
    const { directory, settings } = await load(`${MINIMAL}data: data\nhost: 10.0.0.1\nfailover: { leaseMs: 2000 }\n`);
    expect(settings).toMatchObject({
      name: 'n1',
      secretsPath: join(directory, 'secrets.json'),
      machineTls: null,
      settings: { viewTtlMs: null, priority: 100 },
    });
    expect(settings.settings).toMatchObject({
      cluster: 'main',
      host: '10.0.0.1',
      data: join(directory, 'data'),
      failover: { leaseMs: 2000 },
    });
    expect(settings.etcd).toMatchObject({
      endpoints: ['http://10.0.0.1:2379'],
      prefix: '/understudy/main/',
      tls: null,
      login: null,
    });
  });

  test('resolves every kind of path against the file', async () => {
    const { directory, settings } = await load(
      `${MINIMAL}backups: { to: a }\nbinDir: a\nrestore: { from: a, by: n1 }\n`,
    );
    const { backups, binDir, restore } = settings.settings;
    expect([backups.to, binDir, restore.from]).toEqual(Array(3).fill(join(directory, 'a')));
  });

  test('is overridden by the environment', async () => {
    expect((await load(MINIMAL, { UNDERSTUDY_HTTP_PORT: '9000' })).settings.settings.httpPort).toBe(9000);
  });

  test("ignores the kubelet's variables for Services", async () => {
    const { settings } = await load(MINIMAL, {
      UNDERSTUDY_PORT: 'tcp://10.0.0.1:6432',
      UNDERSTUDY_PORT_6432_TCP_PORT: '6432',
      UNDERSTUDY_SERVICE_HOST: '10.0.0.1',
      UNDERSTUDY_ETCD_0_SERVICE_PORT_PEER: '2380',
    });
    expect(settings.settings.port).toBe(5432);
  });

  test('must have valid access rules', async () => {
    expect(await refusalOf(`${MINIMAL}accessRules: host all\n`)).toMatch(/^bad-access-rules/);
  });

  test('reads the credentials for etcd from files', async () => {
    const directory = testDirectory();
    mkdirSync(join(directory, 'tls'));
    for (const [name, text] of [
      ['tls/ca.crt', 'CA'],
      ['tls/m.crt', 'CERT'],
      ['tls/m.key', 'KEY'],
      ['password', 'secret\n'],
    ] as const)
      writeFileSync(join(directory, name), text);
    const etcd =
      'endpoints: ["https://a:2379"], ca: tls/ca.crt, cert: tls/m.crt, key: tls/m.key, user: u, passwordFile: password';
    writeFileSync(join(directory, 'p.yaml'), `name: p1\nsecrets: s.json\netcd: { ${etcd} }\n`);
    expect((await loadServiceSettings(directory, 'p.yaml', {})).etcd).toMatchObject({
      tls: { ca: 'CA', cert: 'CERT', key: 'KEY' },
      login: { user: 'u', password: 'secret' },
    });
  });

  test.each([
    ['no name', 'secrets: s\netcd: { endpoints: ["http://a:1"] }\n', 'bad-config'],
    ['an invalid name', MINIMAL.replace('n1', 'N 1'), 'bad-config'],
    ['no etcd', 'name: n1\nsecrets: s\n', 'bad-config'],
    ['an endpoint that is not a URL', MINIMAL.replace('http://10.0.0.1:2379', '10.0.0.1'), 'bad-config'],
    ['a misspelt key', `${MINIMAL}memberPrt: 1\n`, 'unknown-key'],
    [
      'TLS for the API with no certificate configured',
      `${MINIMAL}httpTls: machine\n`,
      'machineTls names no certificate',
    ],
    ['a certificate that is not there', MINIMAL.replace(' }', ', ca: nowhere.crt }'), 'bad-config'],
  ])('is refused with %s', async (_what, text, code) => {
    expect(await refusalOf(text)).toMatch(code);
  });

  test('suggests a correction for a misspelt key', async () => {
    expect(await refusalOf(`${MINIMAL}priorty: 1\n`)).toContain('priority');
  });

  test.each(['member', 'proxy'] as const)('has an example that is valid as generated: %s', async kind => {
    const directory = testDirectory();
    for (const name of ['ca.crt', 'machine.crt', 'machine.key']) writeFileSync(join(directory, name), 'PEM');
    const text = formatExampleConfig(kind);
    writeFileSync(join(directory, 'a.yaml'), text);
    // Uncommenting every setting must give the same result.
    writeFileSync(
      join(directory, 'b.yaml'),
      text.replaceAll(/^# (?=[ ]*[a-zA-Z]+:( |$))/gm, '').replaceAll(/^ {2}(user|passwordFile):.*$/gm, ''),
    );
    const {
      configPath: _a,
      sources: _c,
      file: _e,
      ...asGenerated
    } = await loadServiceSettings(directory, 'a.yaml', {});
    const {
      configPath: _b,
      sources: _d,
      file: _f,
      ...uncommented
    } = await loadServiceSettings(directory, 'b.yaml', {});
    expect(uncommented).toEqual(asGenerated);
  });
});

test('a cascading replica names another member', async () => {
  expect(buildMemberSpec((await load(`${MINIMAL}follows: n2\n`)).settings)).toMatchObject({ follows: 'n2' });
  expect(buildMemberSpec((await load(MINIMAL)).settings)).toMatchObject({ follows: null });
  expect(await refusalOf(`${MINIMAL}follows: n1\n`)).toContain('follows names this member itself');
  expect(await refusalOf(`${MINIMAL}follows: N 2\n`)).toContain('follows must be the name of a member');
});

test('a delayed replica serves no reads unless its file sets a weight', async () => {
  const specFrom = async (text: string): Promise<MemberSpec> =>
    buildMemberSpec((await load(`${MINIMAL}${text}`)).settings);
  expect(await specFrom('')).toMatchObject({ applyDelayMs: 0, readWeight: 100 });
  expect(await specFrom('applyDelayMs: 3600000\n')).toMatchObject({ applyDelayMs: 3_600_000, readWeight: 0 });
  expect(await specFrom('applyDelayMs: 3600000\nreadWeight: 50\n')).toMatchObject({ readWeight: 50 });
  expect(await refusalOf(`${MINIMAL}applyDelayMs: 1h\n`)).toContain('bad-config');
});

describe('a member that starts', () => {
  const configuredSpec = async (): Promise<MemberSpec> =>
    buildMemberSpec((await load(`${MINIMAL}host: 10.0.0.9\nmemberPort: 5433\nzone: west\n`)).settings);

  test('updates its address and keeps its lifecycle', async () => {
    const before = threeMembers();
    const leaving = {
      ...before,
      members: { ...before.members, n1: { ...before.members['n1']!, lifecycle: 'leaving' as const } },
    };
    expect(withMemberUpserted(leaving, await configuredSpec()).members['n1']).toMatchObject({
      host: '10.0.0.9',
      zone: 'west',
      lifecycle: 'leaving',
    });
    expect(withMemberUpserted(before, await configuredSpec()).members['n2']).toBe(before.members['n2']);
  });

  test('changes nothing if the state is up to date', async () => {
    const once = withMemberUpserted(threeMembers(), await configuredSpec());
    expect(withMemberUpserted(once, await configuredSpec())).toBe(once);
  });

  test('is refused if the cluster has the maximum number of members', async () => {
    const spec = await configuredSpec();
    let state = threeMembers();
    for (let i = 4; i <= 16; i++) state = withMemberUpserted(state, { ...spec, id: `n${i}` });
    expect(() => withMemberUpserted(state, { ...spec, id: 'n17' })).toThrow(UnderstudyError);
    expect(withMemberUpserted(state, { ...spec, priority: 7 }).members['n1']?.priority).toBe(7);
  });
});

test('a member with an invalid certificate does not start and creates no files', async () => {
  const directory = testDirectory();
  for (const name of ['ca.crt', 'machine.crt', 'machine.key']) writeFileSync(join(directory, name), 'PEM');
  await createSecrets(join(directory, 'secrets.json'));
  const tls = 'data: data\nhttpTls: machine\nmachineTls: { ca: ca.crt, cert: machine.crt, key: machine.key }\n';
  writeFileSync(join(directory, 'member.yaml'), `${MINIMAL}${tls}`);
  const load = (): Promise<ServiceSettings> => loadServiceSettings(directory, 'member.yaml', {});
  const context = { version: '0', stopSignal: AbortSignal.abort(), log: null as never, info: () => undefined };
  await expect(runMemberService(await load(), context, load)).rejects.toThrow(/machine\.crt is not valid/);
  expect(existsSync(join(directory, 'data'))).toBe(false);
});
