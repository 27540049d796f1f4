// Runs every command that has --dry-run, and compares files, processes, servers and the store before and after.

import { existsSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import type { Command } from 'commander';
import { afterAll, beforeAll, describe, expect, it, onTestFinished } from 'vitest';
import type { CommandContext } from '../../packages/server/src/cli/context/command-context.ts';
import { createProgram } from '../../packages/server/src/cli/program/program.ts';
import { clusterPaths } from '../../packages/server/src/cluster-dir/paths.ts';
import { loadServiceSettings } from '../../packages/server/src/settings/service.ts';
import { callEtcd } from '../../packages/store/src/etcd/nodes.ts';
import { toBase64 } from '../../packages/store/src/etcd/values.ts';
import { createDocRunner, describeOnMachines, RELAXED_FAILOVER_YAML } from '../machines/doc-runner.ts';
import { TestCluster, UNDERSTUDY_BIN } from '../support/cluster.ts';
import { expectSuccess, type ProcessResult, run } from '../support/program.ts';
import { hasSystemWith } from '../support/requirements.ts';
import { until } from '../support/wait.ts';

const THROUGH_API = [
  'replica remove n2',
  'activity cancel --role postgres',
  'activity terminate --role postgres',
  'switchover',
  'failover --to n2',
  'config set work_mem 9MB',
  'config set consistency session',
  'config unset work_mem',
  'config access set other-rules',
  'config access reset',
  'apply declared.yaml',
  'extension add pg_stat_statements',
  'cluster pause',
  'cluster restart --all',
  'cluster upgrade',
  'backup create',
  'backup create --into new-archive',
];

/** The command lines, by a situation in which they are allowed and so reach all their checks. */
const DRY_RUNS = {
  oneMachine: [
    ...THROUGH_API,
    'replica add',
    'backup delete "$(basename archive/base/*-manual)"',
    'replica rebuild n2',
    'down',
    'destroy',
    'restore --to latest',
    'restore --before "drop table gone"',
    'backup extract --before "drop table gone"',
  ],
  paused: ['cluster resume'],
  majorUpgrade: ['cluster upgrade --postgres 18 --provider conda'],
  importing: ['cluster finish-import', 'cluster finish-import --accept-data-loss'],
  standby: ['standby promote --split'],
  promoted: ['standby demote --accept-data-loss --standby-of "$SOURCE"'],
  newMachine: ['machine join', 'machine replace'],
  machines: [...THROUGH_API, 'machine move n2 n3', 'replica rebuild n2 --url "$N2_URL"'],
  member: ['machine leave', 'machine recover', 'restore --to latest --config /etc/understudy/member.yaml'],
  emptyEtcd: ['machine recover'],
};

/** The suffix that a file has while it is written. */
const TEMPORARY = '[.][0-9a-f]{8}[.](tmp|unfinished)';

/** Lists the files below these paths, except those that a running cluster writes by itself. */
const listFiles = (paths: string): string => `find ${paths} -regextype egrep \\( -type d -path '*/members/*/data*/*' \
  -o -regex '.*/(log|wal|proof|member|archive-sequence|.*[.](log|probe|jsonl|new|previous)|(state|state-copy|view-copy|position|proof|damage)[.]json)(${TEMPORARY})?' \\) -prune \
  -o -printf '%p %u %m\\n' -type f -exec md5sum {} + | sort`;

/** Dumps the server at `$PRIMARY`. */
const DUMP = `bin=$(psql "$PRIMARY" -Atc "SELECT setting FROM pg_config WHERE name = 'BINDIR'")
  PGPASSWORD=$(sed 's/@.*//; s/.*://' <<< "$PRIMARY") "$bin/pg_dumpall" -d "$PRIMARY" | grep -v 'restrict '
  psql -At "$PRIMARY" -c 'SELECT name, setting FROM pg_settings' -c 'SELECT slot_name FROM pg_replication_slots WHERE NOT temporary ORDER BY 1'`;

type Shell = (script: string) => Promise<ProcessResult>;

async function output(shell: Shell, script: string): Promise<string> {
  const result = await shell(`set -e -o pipefail\n${script}`);
  expectSuccess(result);
  return result.stdout;
}

/** Gives the commands something to undo. The archive records each change a moment later. */
async function changeConfiguration(shell: Shell, archive: string): Promise<void> {
  await output(
    shell,
    `echo 'host all,replication all all scram-sha-256' > rules; echo 'host all postgres all scram-sha-256' > other-rules
    echo '{ roles: { app: , gone: { absent: true } }, databases: { shop: { owner: app } }, accessRules: "" }' > declared.yaml
    understudy config access set rules; understudy config set work_mem 7MB`,
  );
  const findRecord = `grep -q '"7MB"' ${archive}/configuration/*.json`;
  await until('the record of the last change', async () => (await shell(findRecord)).code === 0);
}

async function expectNoChange(lines: readonly string[], shell: Shell, observe: () => Promise<unknown>): Promise<void> {
  let before = await observe();
  for (const line of lines) {
    const { code, stdout, stderr } = await shell(`understudy ${line} --dry-run`);
    expect.soft(code, `${line}: ${stdout}${stderr}`).toBe(0);
    const after = await observe();
    expect.soft(after, line).toEqual(before);
    before = after;
  }
}

it('every command with --dry-run has a case', () => {
  const list = ({ commands, options }: Command, prefix: string): string[] => [
    ...(options.some(({ long }) => long === '--dry-run') ? [prefix] : []),
    ...commands.flatMap(command => list(command, `${prefix}${command.name()} `)),
  ];
  const names = list(
    createProgram({} as CommandContext, () => undefined, ''),
    '',
  );
  const lines = Object.values(DRY_RUNS).flat();
  expect(names).toContain('config access set ');
  expect(names.filter(name => !lines.some(line => `${line} `.startsWith(name)))).toEqual([]);
});

describe.runIf(hasSystemWith('postgresql-15', 'micromamba'))('on one machine, a dry run changes nothing', () => {
  const OLDER = ['--provider', 'conda', '--postgres', '17'];
  const env = { PRIMARY: '', SOURCE: '' };
  let main: TestCluster;
  const shellOf =
    ({ parent, data }: TestCluster): Shell =>
    script =>
      run(
        'bash',
        ['-c', `understudy() { '${process.execPath}' '${UNDERSTUDY_BIN}' "$@" --data '${data}'; }\n${script}`],
        { cwd: parent, env, timeoutMs: 300_000 },
      );
  const readState = ({ data }: TestCluster) => JSON.parse(readFileSync(join(data, 'state.json'), 'utf8'));
  const readFilesAndServer = (cluster: TestCluster) => output(shellOf(cluster), `${listFiles('.')}\n${DUMP}`);
  const check = (lines: readonly string[], cluster: TestCluster) =>
    expectNoChange(lines, shellOf(cluster), async () => [await readFilesAndServer(cluster), readState(cluster)]);

  beforeAll(async () => {
    main = await TestCluster.prepare();
    writeFileSync(join(main.parent, 'understudy.yaml'), RELAXED_FAILOVER_YAML);
    expectSuccess(await main.up(...OLDER, '--backups-to', join(main.parent, 'archive')));
    env.PRIMARY = (await main.command('url', '--role', 'primary')).stdout.trim();
    env.SOURCE = `host=127.0.0.1 port=${new URL(env.PRIMARY).port}`;
    await main.waitForStatus('a backup', ({ archive }) => archive?.oldestAtMs != null);
    expectSuccess(await main.command('backup', 'create'));
    const sql = ['CREATE TABLE kept (id serial PRIMARY KEY)', 'CREATE TABLE gone ()', 'DROP TABLE gone'];
    await output(shellOf(main), `psql "$PRIMARY" ${sql.map(text => `-c '${text}'`).join(' ')}`);
    await changeConfiguration(shellOf(main), 'archive');
  });
  afterAll(() => main.destroy());

  it('in a healthy cluster', () => check(DRY_RUNS.oneMachine, main));

  it('in a paused cluster', async () => {
    expectSuccess(await main.command('cluster', 'pause'));
    await check(DRY_RUNS.paused, main);
    expectSuccess(await main.command('cluster', 'resume'));
  });

  it('before a major upgrade, except for the record through which the members report their checks', () =>
    expectNoChange(DRY_RUNS.majorUpgrade, shellOf(main), async () => [
      await readFilesAndServer(main),
      { ...readState(main).state, upgrade: null },
    ]));

  it.each([
    ['physical', OLDER],
    ['logical', ['--provider', 'conda', '--postgres', '18']],
  ])('in a %s copy and its source', async (_kind, options) => {
    const copy = await TestCluster.prepare();
    const started = copy.up(...options, '--replicas', '1', '--from', env.PRIMARY, '--follow');
    onTestFinished(async () => {
      await copy.command('down');
      await started;
      await copy.destroy();
    });
    const following = until('the copy', async () => existsSync(clusterPaths(copy.data).importCutoverFile));
    await Promise.race([following, started.then(expectSuccess).then(() => following)]);
    await expectNoChange(DRY_RUNS.importing, shellOf(copy), () => readFilesAndServer(main));
    // The copy's files change by themselves. A later write shows that it still follows.
    await output(
      shellOf(copy),
      `psql "$PRIMARY" -c 'INSERT INTO kept DEFAULT VALUES'; understudy cluster finish-import`,
    );
    const count = (url: string) => output(shellOf(copy), `psql "${url}" -c 'SELECT count(*) FROM kept'`);
    expect(await count('$(understudy url)')).toBe(await count('$PRIMARY'));
  });

  it('in a standby cluster and its source', async () => {
    const standby = await TestCluster.prepare();
    onTestFinished(() => standby.destroy());
    const source = ['--standby-of', env.SOURCE, '--standby-secrets', join(main.data, 'secrets.json')];
    expectSuccess(await standby.up(...OLDER, '--replicas', '0', ...source));
    await check(DRY_RUNS.standby, standby);
    expectSuccess(await standby.command('standby', 'promote', '--split', '--yes'));
    await standby.waitUntilHealthy();
    await check(DRY_RUNS.promoted, standby);
    expectSuccess(await standby.command('down'));
    await check(DRY_RUNS.promoted, standby);
  });
});

describeOnMachines('on several machines, a dry run changes nothing', [], () => {
  const reader = createDocRunner();
  const { network, typeOn } = reader;
  const ALL = [1, 2, 3];
  const shell: Shell = script => reader.machines.get(network.address(1))!.run(script);
  const apiShell: Shell = async script =>
    shell(`export UNDERSTUDY_TOKEN=${(await reader.secrets()).token} UNDERSTUDY_CA=/etc/understudy/ca.crt
      export UNDERSTUDY_URL=https://${network.address(1)}:8008 N2_URL=https://${network.address(2)}:8008\n${script}`);
  const readMachines = () =>
    Promise.all(
      ALL.map(n =>
        typeOn(
          n,
          `shopt -s nullglob; ${listFiles('/etc/{understudy,systemd/system,passwd,group} /var/lib/understudy* /root/*archive /opt/installed/archive')}
          systemctl show -p MainPID understudy-{etcd,member,proxy}`,
        ),
      ),
    );

  async function call<Result>(path: string, body: object = {}): Promise<Result> {
    const directory = join(reader.trusted, 'understudy-machines', network.address(1));
    const { etcd } = await loadServiceSettings(directory, 'member.yaml', {});
    return await callEtcd<Result>(etcd.endpoints, etcd, path, body);
  }

  /** The keys with a lease are heartbeats and messages. */
  async function readEtcd(): Promise<unknown> {
    const all = { key: toBase64('\0'), range_end: toBase64('\0') };
    const { kvs = [] } = await call<{ kvs?: { lease?: string; key: string; value: string }[] }>('kv/range', all);
    const { users } = await call<{ users?: string[] }>('auth/user/list');
    const { members } = await call<{ members: unknown }>('cluster/member/list');
    return [
      users,
      members,
      kvs.flatMap(({ lease, key, value }) => (lease ? [] : [atob(key), JSON.parse(atob(value))])),
    ];
  }

  beforeAll(async () => {
    await reader.begin(ALL);
    expectSuccess(await run('/usr/bin/install', ['-d', '-o', 'postgres', join(reader.layer, 'archive')]));
    await reader.follow('1. Install', [...reader.machines.values()]);
    const [write, copy] = reader.inSection('2. Write the files');
    expectSuccess(await reader.type(write!.commands));
    for (const n of ALL) reader.edit(n, `${RELAXED_FAILOVER_YAML}\nbackups: { to: /opt/installed/archive }`);
    expectSuccess(await reader.type(copy!.commands));
  });
  afterAll(() => network.remove());

  it('on a new machine', () => expectNoChange(DRY_RUNS.newMachine, shell, readMachines));

  it('in a healthy cluster', async () => {
    await reader.follow('3. Start', [...reader.machines.values()]);
    if ((await reader.whenHealthy(1)).primary !== 'n1') await reader.operate(1, 'switchover --yes --to n1');
    await reader.whenStatus(1, 'a backup', ({ archive }) => archive?.oldestAtMs != null);
    await changeConfiguration(apiShell, '/opt/installed/archive');
    await reader.whenHealthy(1);
    const primary = await output(apiShell, 'understudy url --role primary');
    const observe = () => Promise.all([readMachines(), readEtcd(), output(shell, `PRIMARY=${primary}${DUMP}`)]);
    await expectNoChange(DRY_RUNS.machines, apiShell, observe);
    await expectNoChange(DRY_RUNS.member, shell, observe);
  });

  it('in an empty etcd without access control', async () => {
    await Promise.all(ALL.map(n => typeOn(n, 'systemctl stop understudy-member understudy-proxy.{socket,service}')));
    await call('auth/disable');
    for (const name of ['root', 'proxy']) await call('auth/user/delete', { name });
    await call('kv/deleterange', { key: toBase64('\0'), range_end: toBase64('\0') });
    await expectNoChange(DRY_RUNS.emptyEtcd, shell, () => Promise.all([readMachines(), readEtcd()]));
  });
});
