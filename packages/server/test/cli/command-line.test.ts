import { chmodSync, mkdirSync, mkdtempSync, readdirSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { afterAll, beforeAll, describe, expect, it, vi } from 'vitest';
import { freePort } from '../../../../test/support/free-port.ts';
import { type ApiServer, createApi, serveApi } from '../../src/api/index.ts';
import { ApiClient } from '../../src/cli/client/api-client.ts';
import { runCommandLine } from '../../src/cli/main.ts';
import { HELP_GROUPS } from '../../src/cli/program/help-groups.ts';
import { loadServiceSettings } from '../../src/settings/service.ts';
import { FakeClusterFacade } from '../api/facade.ts';
import { status } from '../support/status.ts';
import { RecordedTerminal } from '../support/terminal.ts';

const directory = mkdtempSync(join(tmpdir(), 'understudy-cli-'));
// Under root, PostgreSQL runs as another account, which must be able to reach this directory.
chmodSync(directory, 0o755);
afterAll(() => rmSync(directory, { recursive: true }));

interface Outcome {
  readonly code: number;
  readonly out: string;
  readonly err: string;
}

async function understudy(args: readonly string[], env: Record<string, string> = {}): Promise<Outcome> {
  const terminal = new RecordedTerminal();
  const context = {
    terminal,
    env,
    cwd: directory,
    confirm: null,
    prompt: null,
    trapInterrupts: () => new AbortController().signal,
  };
  const code = await runCommandLine(args, context);
  return { code, out: terminal.outText, err: terminal.errText };
}

it.each<[string[], Record<string, string>, string]>([
  [[], { UNDERSTUDY_DATA: 'absent', UNDERSTUDY_PORT: 'many' }, 'no-cluster'],
  [['--data', 'absent'], { UNDERSTUDY_DAT: 'other', UNDERSTUDY_CLUSTER: '?' }, 'no-cluster'],
  [[], { UNDERSTUDY_DAT: 'absent' }, 'unknown-key'],
  [[], { UNDERSTUDY_CLUSTER: '?' }, 'bad-option'],
])('destroy %j with the invalid variables %j ends with %s', async (args, env, code) => {
  const { err } = await understudy(['destroy', '--dry-run', '--json', ...args], env);
  expect(JSON.parse(err)).toMatchObject({ error: { code } });
});

it('init --from-plain writes restore.plain, and says that the superuser gets a new password', async () => {
  const init = ['init', '--machines', '10.0.0.1', '--out', 'restored', '--from-plain'];
  expect((await understudy(init)).err).toContain('needs --from with an archive');
  expect((await understudy([...init, '--from', '/mnt/backups'])).err).toContain('superuser gets a new password');
  const { settings } = await loadServiceSettings(join(directory, 'restored', '10.0.0.1'), 'member.yaml', {});
  expect(settings.restore).toMatchObject({ from: '/mnt/backups', plain: true });
});

it("init writes an import's rules, and the machines whose commands they must admit", async () => {
  const rules = 'host shop app all scram-sha-256\n';
  writeFileSync(join(directory, 'rules.conf'), rules);
  writeFileSync(join(directory, 'empty.conf'), '');
  const init = ['init', '--machines', '10.0.0.1,10.0.0.2', '--out', 'imported', '--postgres', '18'];
  expect((await understudy([...init, '--access-rules', 'none'])).err).toContain('needs --from with the URL');
  const from = ['--from', `postgresql://127.0.0.1:${await freePort()}`, '--trust-owners', '--access-rules'];
  expect((await understudy([...init, ...from, 'empty.conf'])).err).toContain('is empty');
  expect(await understudy([...init, ...from, 'rules.conf'])).toMatchObject({ code: 0 });
  const { settings } = await loadServiceSettings(join(directory, 'imported', '10.0.0.1'), 'member.yaml', {});
  expect(settings.restore).toMatchObject({
    accessRules: rules,
    adminHosts: ['10.0.0.1', '10.0.0.2'],
    trustOwners: true,
  });
});

it('init says that the cluster has no backups, and how to add them', async () => {
  const { code, err } = await understudy(['init', '--machines', '10.0.0.1', '--out', 'unprotected']);
  expect(code).toBe(0);
  expect(err).toMatch(/no backups.*`backups: \{ to: .*member\.yaml/);
});

it('--help shows every command once, under the heading of a task', async () => {
  const sections = (await understudy(['--help'])).out.split('\n\n');
  const commandSections = sections.slice(sections.findIndex(section => section.startsWith('Options:')) + 1);
  const shown = commandSections.map(section => [
    section.split('\n')[0],
    [...section.matchAll(/^ {2}([a-z]+)/gm)].map(([, name]) => name),
  ]);
  // A command without a group would appear under an additional heading, "Commands:".
  expect(shown).toEqual(Object.entries(HELP_GROUPS));
});

describe('usage errors', () => {
  it.each([
    ['start', 'up'],
    ['stop', 'down'],
    ['list', 'status, or cluster list'],
    ['pause', 'cluster pause'],
    ['restart', 'cluster restart'],
    ['history', 'cluster history'],
    ['reinit', 'replica rebuild'],
    ['deploy', undefined],
    ['destory', undefined],
  ])('the unknown command %s suggests %s', async (word, suggestion) => {
    const { code, err } = await understudy([word, '--yes']);
    expect([code, /Did you mean (.*)\?/.exec(err)?.[1]]).toEqual([2, suggestion]);
  });

  it.each([
    [['up', '--prot', '1'], "error: unknown option '--prot' (Did you mean --port?).", 'understudy up --help'],
    [['statu'], "error: unknown command 'statu' (Did you mean status?).", 'understudy --help'],
    [
      ['url', '--role', 'king'],
      "error: option '--role <role>' argument 'king' is invalid. Allowed choices are router, primary, replica.",
      'understudy url --help',
    ],
    [['replica', 'remove'], "error: missing required argument 'id'.", 'understudy replica remove --help'],
    [['events', '--limit', 'x'], 'It must be a whole number from 1 to 2000.', 'understudy events --help'],
    [
      ['up', '--replicas', '16'],
      'error: --replicas: must be a whole number from 0 to 15, not 16.',
      'understudy up --help',
    ],
    [
      ['up', '--replicas', '99'],
      'error: --replicas: must be a whole number from 0 to 15, not 99.',
      'understudy up --help',
    ],
    [
      ['up', '--durability', 'qorum'],
      'error: --durability: must be one of quorum, async, not "qorum" (did you mean quorum?).',
      'understudy up --help',
    ],
    [
      ['up', '--port', '70000'],
      'error: --port: must be a whole number from 0 to 65535, not 70000.',
      'understudy up --help',
    ],
    [
      ['up', '--url', 'http://localhost:1'],
      'error: --url: `up` can only start a cluster on this machine.',
      'understudy up --help',
    ],
    [['status', '--url', 'nonsense'], 'error: --url: nonsense is not a URL', 'understudy status --help'],
    [['config', 'completion', 'tcsh'], 'tcsh is not one of bash, zsh, fish', 'understudy config completion --help'],
  ])('%j exits with 2 and suggests a fix', async (args, message, help) => {
    const { code, out, err } = await understudy(args);
    expect(code).toBe(2);
    expect(out).toBe('');
    expect(err).toContain(message);
    expect(err).toContain(`what to do: See \`${help}\`.`);
  });

  it('are one line of JSON with --json', async () => {
    const { code, out, err } = await understudy(['status', '--jso', '--json']);
    expect([code, out]).toEqual([2, '']);
    expect(JSON.parse(err)).toMatchObject({ error: { code: 'bad-usage' } });
    expect(err.trimEnd().split('\n')).toHaveLength(1);
  });

  it('show the help and exit with 2 when there is no command', async () => {
    const { code, err } = await understudy([]);
    expect(code).toBe(2);
    expect(err).toContain('Start and stop:');
  });

  it('do not happen for --help and --version', async () => {
    expect((await understudy(['--help'])).code).toBe(0);
    expect((await understudy(['up', '--help'])).out).toContain('--http-port <port>');
    expect((await understudy(['--version'])).out).toMatch(/^\d+\.\d+\.\d+/);
  });
});

describe('without a cluster', () => {
  it.each([['status'], ['url'], ['psql'], ['events'], ['cluster', 'pause'], ['down'], ['destroy', '--yes']])(
    '%s reports that there is no cluster',
    async (...args) => {
      const { code, err } = await understudy([...args, '--data', 'nothing-here']);
      expect(code).toBe(1);
      expect(err).toContain(`There is no cluster in ${join(directory, 'nothing-here')}.`);
      expect(readdirSync(directory)).not.toContain('nothing-here');
    },
  );

  it('leaves a foreign directory unchanged', async () => {
    const foreign = join(directory, 'foreign');
    mkdirSync(foreign);
    writeFileSync(join(foreign, 'precious'), 'x');
    for (const args of [
      ['up', '--detach'],
      ['destroy', '--yes'],
    ]) {
      const { code, err } = await understudy([...args, '--data', foreign]);
      expect([code, err]).toEqual([
        1,
        expect.stringContaining('is not empty and does not contain an Understudy cluster'),
      ]);
    }
    expect(readdirSync(foreign)).toEqual(['precious']);
  });

  it('exits with 4 when the API is unreachable', async () => {
    const { code, err } = await understudy(['status', '--url', 'http://127.0.0.1:2', '--json']);
    expect(code).toBe(4);
    expect(JSON.parse(err)).toMatchObject({ error: { code: 'api-unreachable' } });
  });
});

describe('with a remote cluster', () => {
  const cluster = new FakeClusterFacade();
  let server: ApiServer;
  let url = '';

  beforeAll(async () => {
    server = await serveApi(createApi(cluster, { host: '127.0.0.1', dashboardDirectory: null, version: '0' }), {
      host: '127.0.0.1',
      port: 0,
    });
    url = `http://127.0.0.1:${server.port}`;
  });
  afterAll(() => server.close());

  const withToken = (...args: string[]): Promise<Outcome> =>
    understudy([...args, '--url', url], { UNDERSTUDY_TOKEN: 'right-token' });

  it.each([
    ['healthy', 0],
    ['degraded', 3],
    ['no-primary', 4],
  ] as const)('status of a %s cluster exits with %i', async (verdict, code) => {
    cluster.document = status({ verdict });
    const outcome = await understudy(['status', '--json'], { UNDERSTUDY_URL: url });
    expect(outcome.code).toBe(code);
    expect(JSON.parse(outcome.out)).toMatchObject({ schema: 1, verdict });
    expect(outcome.out).not.toContain('secret');
    cluster.document = status();
  });

  it('status names no etcd when the check of resources fails on one machine', async () => {
    vi.spyOn(cluster, 'resourceUsage').mockRejectedValueOnce(new Error('timed out'));
    const { out } = await withToken('status');
    expect(out).toContain('Some warnings may be missing');
    expect(out).not.toContain('etcd');
  });

  it('prints the URL only with the token', async () => {
    expect(JSON.parse((await withToken('url', '--json')).out)).toEqual({
      url: 'postgres://postgres:secret@127.0.0.1:5432/postgres?role=router',
    });
    expect((await understudy(['url', '--url', url])).err).toContain('The token is missing or wrong.');
  });

  it('sends `demote` to the cluster of UNDERSTUDY_URL', async () => {
    const env = { UNDERSTUDY_URL: url, UNDERSTUDY_TOKEN: 'right-token' };
    await understudy(['standby', 'demote', '--standby-of', 'host=west', '--yes'], env);
    expect(cluster.requests.at(-1)?.request).toEqual({ kind: 'demote', standbyOf: 'host=west' });
  });

  it('sends operations to the API', async () => {
    expect(await withToken('switchover', '--to', 'n3')).toEqual({
      code: 0,
      out: 'Done.\n',
      err: 'Switching over to n3…\n',
    });
    expect(cluster.requests.at(-1)?.request).toEqual({ kind: 'switchover', to: 'n3' });
    expect(JSON.parse((await withToken('replica', 'remove', 'n2', '--json')).out)).toMatchObject({ message: 'Done.' });
    expect(cluster.requests.at(-1)?.request).toEqual({ kind: 'remove-replica', id: 'n2' });
    await withToken('failover', '--accept-data-loss');
    expect(cluster.requests.at(-1)?.request).toEqual({ kind: 'failover', to: null, acceptDataLoss: true });
  });

  it('shows the warnings of a switchover in the dry run, with --yes and with --json', async () => {
    cluster.warnings = ['Something is lost.'];
    expect((await withToken('switchover', '--dry-run')).out).toContain('5. Something is lost.');
    expect((await withToken('switchover', '--yes')).err).toMatch(/^Something is lost\./);
    expect(JSON.parse((await withToken('cluster', 'restart', '--all', '--json')).out)).toMatchObject({
      losses: cluster.warnings,
    });
    cluster.warnings = [];
  });

  it('plans an operation without running it', async () => {
    const before = cluster.requests.length;
    const plan = await withToken('switchover', '--dry-run');
    expect([plan.code, plan.out]).toEqual([0, expect.stringMatching(/^1\. New statements wait/)]);
    const refused = await withToken('replica', 'remove', 'n1', '--dry-run');
    expect([refused.code, refused.err]).toEqual([6, expect.stringContaining('because it is the primary.')]);
    expect(cluster.requests.length).toBe(before);
  });

  it.each([
    [['replica', 'add'], /^1\. A new member is created/],
    [['replica', 'remove', 'n3'], /^1\. n3 gets no more reads/],
    [['failover'], /^1\. PostgreSQL on n1 is killed/],
    [['cluster', 'pause'], /^1\. Clients and replication are not affected/],
    [['cluster', 'resume'], /^1\. Nothing: the cluster is not paused\./],
    [['backup', 'create'], /^1\. All data of n1 \(127\.0\.0\.1:5432\) is copied/],
  ])('%j --dry-run prints the steps and changes nothing', async (args, text) => {
    const before = cluster.requests.length;
    const plan = await withToken(...args, '--dry-run');
    expect(plan).toEqual({ code: 0, out: expect.stringMatching(text), err: 'nothing was done (--dry-run)\n' });
    const json = JSON.parse((await withToken(...args, '--dry-run', '--json')).out) as {
      allowed: boolean;
      steps: string[];
    };
    expect([json.allowed, json.steps.join(' ')]).toEqual([
      true,
      expect.stringMatching(new RegExp(text.source.slice(5))),
    ]);
    expect(cluster.requests.length).toBe(before);
  });

  it('a dry run is refused whenever the operation would be', async () => {
    cluster.document = status({ paused: true });
    for (const args of [['replica', 'add'], ['replica', 'remove', 'n3'], ['switchover'], ['failover']]) {
      const refused = await withToken(...args, '--dry-run');
      expect([args, refused.code, refused.err]).toEqual([args, 6, expect.stringContaining('The cluster is paused')]);
      const json = await withToken(...args, '--dry-run', '--json');
      expect([json.code, JSON.parse(json.out)]).toMatchObject([
        6,
        { allowed: false, steps: [], refusal: { code: 'cluster-paused' } },
      ]);
    }
    cluster.document = status();
    cluster.newMemberLocation = 'elsewhere';
    expect((await withToken('replica', 'add', '--dry-run')).code).not.toBe(0);
    cluster.newMemberLocation = 'here';
  });

  it('shows events, as lines and as JSON', async () => {
    cluster.emit('cluster-created');
    cluster.emit('primary-elected', 'n2 leads.');
    const lines = (await withToken('events', '--limit', '1', '--verbose')).out;
    expect(lines).toMatch(/^2023-11-1\d\n\d\d:\d\d:\d\d\.\d{3} {2}n1 {2}t1 +primary-elected +n2 leads\.\n$/);
    const json = (await withToken('events', '--json')).out.trimEnd().split('\n');
    expect(json.map(line => (JSON.parse(line) as { kind: string }).kind)).toEqual([
      'cluster-created',
      'primary-elected',
    ]);
  });

  it('shows internal steps and repeats only with --verbose, and counts lines for --limit', async () => {
    cluster.emit('server-exited', 'the cause');
    for (const kind of ['promised', 'start-failed', 'start-failed', 'start-failed'] as const) cluster.emit(kind);
    expect((await withToken('events', '--limit', '2')).out).toMatch(
      /the cause\n.*start-failed \(3 times, last at .*\)\n$/,
    );
    expect((await withToken('events', '--limit', '4', '--verbose')).out).toMatch(/promised\n(.*start-failed\n){3}$/);
  });

  it('shows the start of the last failover whatever the limit, and counts the events that it leaves out', async () => {
    cluster.emit('term-raised', 'the cause of the failover');
    for (const kind of ['primary-promoted', 'server-started'] as const) cluster.emit(kind);
    expect((await withToken('events', '--limit', '1')).out).toMatch(
      /the cause of the failover\n\(\d+ earlier events? \w+ not shown.*\n.*server-started\n$/,
    );
  });

  it('says so if the use of resources is unknown, and still shows the other warnings', async () => {
    cluster.document = status({ majorUpgrade: { step: 'upgraded', from: 17, to: 18, pending: [], warnings: [] } });
    const usage = vi.spyOn(ApiClient.prototype, 'resourceUsage').mockResolvedValue(null);
    const terminal = new RecordedTerminal();
    const context = { terminal, env: {}, cwd: directory, confirm: null, prompt: null };
    await runCommandLine(['status', '--url', url], { ...context, trapInterrupts: () => new AbortController().signal });
    usage.mockRestore();
    cluster.document = status();
    expect(terminal.outText).toMatch(/is not confirmed.*Some warnings may be missing/s);
  });

  it('shows warnings in `status --watch`, such as an unconfirmed upgrade', async () => {
    cluster.document = status({ majorUpgrade: { step: 'upgraded', from: 17, to: 18, pending: [], warnings: [] } });
    const terminal = new RecordedTerminal();
    const interrupt = new AbortController();
    const context = { terminal, env: {}, cwd: directory, confirm: null, prompt: null };
    const watching = runCommandLine(['status', '--watch', '--url', url], {
      ...context,
      trapInterrupts: () => interrupt.signal,
    });
    await expect
      .poll(() => terminal.outText, { timeout: 10_000 })
      .toMatch(/warning The upgrade to PostgreSQL 18 is not confirmed/)
      .finally(() => interrupt.abort());
    await watching;
    cluster.document = status();
  });

  it('explains only the text of a statement if no router answers, and says so', async () => {
    expect(JSON.parse((await withToken('explain', 'select 1', '--json')).out)).toMatchObject({
      demand: 'replica',
      servers: [],
      textOnly: expect.any(String),
    });
    expect((await withToken('explain', 'insert into t values (1)')).out).toMatch(/^text only .*may go to the primary/s);
  });
});
