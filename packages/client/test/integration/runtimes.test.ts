import { execFile } from 'node:child_process';
import { copyFileSync, mkdtempSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { promisify } from 'node:util';
import { buildSync } from 'esbuild';
import { afterAll, beforeAll, describe, expect, it } from 'vitest';
import { type ClientBench, openClientBench } from './fixture.ts';

const root = fileURLToPath(new URL('../..', import.meta.url));
const run = promisify(execFile);

/** Counts the visitors who read their own write on a replica, through a full pool. */
const APPLICATION = `const { Pool } = require('./client.cjs');
  const pool = new Pool({ connectionString: process.argv[2], consistency: 'session', freshWaitMs: 60000, max: 2 });
  async function visit(_, i) {
    const session = pool.session();
    const text = 'x'.repeat(10 ** i);
    const { rows: [{ id }] } = await session.query('insert into visits (body) values ($1) returning id', [text]);
    const { rows } = await pool.session(session.token).query('select body, pg_is_in_recovery() as r from visits where id = $1', [id]);
    return session.token && rows[0].r && rows[0].body === text;
  }
  (async () => {
    while (!(await pool.query('select pg_is_in_recovery() as r, count(*) from visits')).rows[0].r);
    console.log(String((await Promise.all(Array.from({ length: 6 }, visit))).filter(Boolean).length));
    await pool.end();
  })();`;

describe('the built client works', () => {
  let cluster: ClientBench;

  beforeAll(async () => {
    cluster = await openClientBench(1);
    await cluster.pool().query('create table visits (id serial, body text)');
  });
  afterAll(() => cluster.close());

  function createApplication(): string {
    const cwd = mkdtempSync(join(cluster.bench.directory, 'app-'));
    copyFileSync(join(root, 'dist/index.cjs'), join(cwd, 'client.cjs'));
    writeFileSync(join(cwd, 'app.cjs'), APPLICATION);
    return cwd;
  }

  async function expectSuccess(cwd: string, program: string, file: string): Promise<void> {
    expect((await run(program, [file, cluster.url], { cwd, env: {}, timeout: 90_000 })).stdout).toBe('6\n');
  }

  const { dependencies } = JSON.parse(readFileSync(join(root, 'package.json'), 'utf8'));
  const packages = Object.entries(dependencies).map(entry => entry.join('@'));
  const install = (cwd: string, names: string[]) => run('npm', ['install', '--no-audit', '--prefix', cwd, ...names]);

  it('in a bundle without node_modules', async () => {
    const cwd = createApplication();
    const nodePaths = [join(root, 'node_modules'), join(root, '../../node_modules')];
    const files = { entryPoints: [join(cwd, 'app.cjs')], outfile: join(cwd, 'out.cjs'), nodePaths };
    expect(buildSync({ ...files, bundle: true, minify: true, platform: 'node' }).warnings).toEqual([]);
    await expectSuccess(cwd, process.execPath, 'out.cjs');
  });

  it('with the oldest dependencies that it allows', { tags: 'slow' }, async () => {
    const cwd = createApplication();
    await install(
      cwd,
      packages.map(each => each.replace('^', '')),
    );
    await expectSuccess(cwd, process.execPath, 'app.cjs');
  });

  it('under Bun', { tags: 'slow' }, async () => {
    const cwd = createApplication();
    const bun = `@oven/bun-${process.platform}-${process.arch.replace('arm64', 'aarch64')}`;
    await install(cwd, [...packages, `${bun}@1.5.0`]);
    await expectSuccess(cwd, join(cwd, 'node_modules', bun, 'bin/bun'), 'app.cjs');
  });
});
