// The commands of docs/your-project.md, in project directories as a developer has them.

import { spawnSync } from 'node:child_process';
import { once } from 'node:events';
import { chmodSync, existsSync, mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { createServer } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { gzipSync } from 'node:zlib';
import pg from 'pg';
import { afterAll, describe, expect, it } from 'vitest';
import type { StatusDocument } from '../../../packages/server/src/api/types.ts';
import { findLockHolderPid, isProcessAlive } from '../../../packages/server/src/cluster-dir/lock.ts';
import { UNDERSTUDY_BIN } from '../../support/cluster.ts';
import { freePort } from '../../support/free-port.ts';
import { expectSuccess, type ProcessResult, run } from '../../support/program.ts';
import { until } from '../../support/wait.ts';

const ANY_PORTS = ['--port', '0', '--http-port', '0', '--member-port', '0'];
const projects: Project[] = [];

class Project {
  readonly path = mkdtempSync(join(tmpdir(), 'p-'));
  readonly data = join(this.path, 'understudy-data');
  env: NodeJS.ProcessEnv = {};

  constructor() {
    chmodSync(this.path, 0o755);
    mkdirSync(join(this.path, 'init'));
    projects.push(this);
  }

  write(name: string, content: string | Buffer): void {
    writeFileSync(join(this.path, name), content);
  }

  run(args: readonly string[], input = ''): Promise<ProcessResult> {
    const env = { UNDERSTUDY_PROVIDER: 'embedded', ...this.env };
    return run(process.execPath, [UNDERSTUDY_BIN, ...args], { cwd: this.path, env, input });
  }

  async up(...args: string[]): Promise<StatusDocument> {
    const result = await this.run(['up', '--detach', '--json', ...args]);
    expectSuccess(result);
    return JSON.parse(result.stdout) as StatusDocument;
  }

  sql(input: string, ...args: string[]): Promise<ProcessResult> {
    return this.run(['psql', '--built-in', '--', '-Atq', ...args], input);
  }
}

const routerPort = ({ endpoints }: StatusDocument): number => Number(new URL(endpoints.router).port);
const listPorts = (status: StatusDocument): number[] => [routerPort(status), ...status.members.map(({ port }) => port)];

afterAll(async () => {
  for (const project of projects) {
    await project.run(['down']);
    rmSync(project.path, { recursive: true });
  }
});

describe("a project's database", () => {
  const project = new Project();
  const password = "p@ss\\ w'$$rd";
  const args = [...ANY_PORTS, '--replicas', '0', '--password', password, '--init', 'init', '--socket-dir', 's'];
  project.env = { POSTGRES_USER: 'shop', POSTGRES_DB: 'my-shop' };
  let status: StatusDocument;

  it('does not exist after a failed init file', async () => {
    project.write('init/1.sql', 'create table t(v text);\ncopy t from stdin;\na;b\n\\.\n');
    project.write('init/2.sql', '\nselect nothing;');
    const result = await project.run(['up', '--detach', ...args]);
    expect([result.code, result.stderr]).toEqual([1, expect.stringMatching(/2\.sql failed at line 2.*"nothing"/)]);
    expect((await project.run(['status'])).stderr).toContain('There is no cluster');
  });

  it('does not exist after an interrupted one', async () => {
    project.write('init/2.sql', "copy t to program 'touch ../reached'; select pg_sleep(600);");
    const starting = project.run(['up', '--detach', ...args]);
    await until('the second file', async () => existsSync(join(project.data, 'members/n1/reached')));
    expectSuccess(await project.run(['down']));
    expect((await starting).code).not.toBe(0);
    expect((await project.run(['status'])).stderr).toContain('There is no cluster');
    rmSync(join(project.path, 'init/2.sql'));
  });

  it('has the chosen login and the rows of its files, and no replica', async () => {
    project.write('init/2.sql.gz', gzipSync("insert into t values ('é')"));
    status = await project.up(...args);
    expect([status.verdict, status.summary]).toEqual(['healthy', expect.stringContaining('no failover')]);
    const result = await project.sql('select current_user, current_database(), v from t');
    expect(result.stdout).toBe('shop|my-shop|a;b\nshop|my-shop|é\n');
    expect(readFileSync(join(project.data, '.gitignore'), 'utf8')).toMatch(/^\*$/m);
  });

  it('listens on a Unix socket', async () => {
    const host = join(project.path, 's');
    const client = new pg.Client({ host, port: routerPort(status), user: 'shop', password, database: 'my-shop' });
    await client.connect();
    expect((await client.query('table t').finally(() => client.end())).rowCount).toBe(2);
  });

  it.each([
    ['\\restrict k\ncreate database d;\n\\unrestrict k\n\\connect d\nselect current_database()', [], 0, 'd\n', ''],
    ['select 1;\nselect 1/0;\nselect 2;', [], 3, '1\n', '<stdin>:2: ERROR:  division by zero'],
    ['copy t from stdin;\na\tb\nc\n\\.\nselect 2;', ['-v', 'ON_ERROR_STOP=0'], 0, '2\n', 'extra data'],
    ['\\df\nselect 1;', [], 3, '', '\\df needs psql'],
    ['\\dt', [], 0, 'public|t|table|shop\n', ''],
    [
      `begin; create table "É'"(id int primary key, n text default 'x');\n\\d "É'"`,
      [],
      0,
      `id|integer|not null|\nn|text||'x'::text\nÉ'_pkey|PRIMARY KEY (id)\n`,
      '',
    ],
    ['\\d nowhere', [], 3, '', 'relation "nowhere" does not exist'],
    ['\\restrict k\n\\connect postgres', [], 3, '', 'after \\restrict'],
    ['\\connect nowhere', [], 2, '', 'nowhere'],
    ['', ['-c', 'select 1/0', '-c', 'select 1'], 1, '', 'division by zero'],
    ['', ['-f', 'missing.sql'], 1, '', 'missing.sql'],
    ['delete from t; select 1/0;', ['-1'], 3, '', 'division by zero'],
    ['copy t to stdout;', [], 0, 'a;b\né\n', ''],
  ])('runs %j %j in the built-in client', async (input, flags, code, stdout, error) => {
    expect(await project.sql(input, ...flags)).toEqual({ code, stdout, stderr: expect.stringContaining(error) });
  });

  it('applies or reports a new configuration file, and stops in spite of a broken one', async () => {
    const untilStatusSays = (text: string): Promise<unknown> =>
      until(text, async () => (await project.run(['status', '--json'])).stdout.includes(text));
    project.write('understudy.yaml', 'data: elsewhere\npostgres: { work_mem: 33MB }\n');
    await untilStatusSays('The change of data waits for a restart of Understudy');
    await until('work_mem', async () => (await project.sql('show work_mem')).stdout === '33MB\n');
    project.write('understudy.yaml', 'data: [');
    await untilStatusSays('keeps its previous settings');
    expect((await project.run(['destroy', '--yes'])).code).toBe(2);
    expect((await project.run(['down'])).stdout).toContain('is stopped');
    rmSync(join(project.path, 'understudy.yaml'));
  });

  it('is started for `run` without running the files again, and stopped afterwards', async () => {
    const script = `console.log(process.env.DATABASE_URL); process.exitCode = 7`;
    const result = await project.run(['run', ...args, '--', process.execPath, '-e', script]);
    const url = `postgresql://shop:${encodeURIComponent(password)}@127.0.0.1:${routerPort(status)}/my-shop\n`;
    expect(result).toEqual({ code: 7, stdout: url, stderr: expect.stringContaining('is not run') });
    expect((await project.run(['cluster', 'list'])).stdout).toMatch(new RegExp(`stopped .* ${project.data}\n`));
  });
});

describe('two projects', () => {
  const [first, second] = [new Project(), new Project()];
  let before: StatusDocument;

  it("do not take each other's ports, even while one is stopped", async () => {
    first.env = { UNDERSTUDY_MEMBER_PORT: String(await freePort()), UNDERSTUDY_HTTP_PORT: '0', UNDERSTUDY_PORT: '0' };
    second.env = first.env;
    before = await first.up('--replicas', '1');
    expectSuccess(await first.run(['down']));
    const other = await second.up('--replicas', '0');
    expect(listPorts(other).filter(port => listPorts(before).includes(port))).toEqual([]);
  });

  it('move away from ports that another program has taken', async () => {
    const taken = listPorts(before).slice(0, 2);
    const servers = taken.map(port => createServer(socket => socket.destroy()).listen(port, '127.0.0.1'));
    await Promise.all(servers.map(server => once(server, 'listening')));
    const after = await first.up().finally(() => servers.map(server => server.close()));
    expect([after.verdict, new Set([...listPorts(after), ...taken]).size]).toEqual(['healthy', 5]);
    expect(listPorts(after)[2]).toBe(listPorts(before)[2]);
  });

  it('end when their directory is deleted', async () => {
    const { members } = await first.up();
    const supervisorPid = findLockHolderPid(join(first.data, 'run/supervisor.lock'))!;
    const pids = [supervisorPid, ...members.flatMap(member => [member.agentPid!, member.postmasterPid!])];
    // The running cluster may create a file in a directory that was just emptied. The rest is removed all the same.
    spawnSync('rm', ['-rf', first.data]);
    await until('the end of all processes', async () => !pids.some(isProcessAlive));
    const { stdout } = await second.run(['cluster', 'list']);
    expect([stdout.includes(first.data), stdout.includes(second.data)]).toEqual([false, true]);
  });
});
