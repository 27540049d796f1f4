// Installs the published package from its one tarball into an empty project, and uses it there.

import { chmodSync, mkdtempSync, readdirSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { expect, it, onTestFinished } from 'vitest';
import { freePort } from '../../support/free-port.ts';
import { expectSuccess, type ProcessResult, run } from '../../support/program.ts';

const ROOT = fileURLToPath(new URL('../../..', import.meta.url));
/** The arguments of npm that install a package with each package manager. */
const INSTALL = {
  npm: ['install', '--no-audit', '--no-fund', '--prefer-offline'],
  pnpm: ['exec', '--yes', '--', 'pnpm@10', 'add', '--prefer-offline'],
};

/** Returns a new project that has only this package. */
async function install(manager: keyof typeof INSTALL, name: string): Promise<string> {
  const cwd = mkdtempSync(join(tmpdir(), 'understudy-packed-'));
  onTestFinished(() => rmSync(cwd, { recursive: true, force: true }));
  chmodSync(cwd, 0o755);
  expectSuccess(await run('npm', ['pack', '--silent', '-w', name, '--pack-destination', cwd], { cwd: ROOT }));
  const [tarball] = readdirSync(cwd);
  writeFileSync(join(cwd, 'package.json'), '{}');
  expectSuccess(await run('npm', [...INSTALL[manager], `./${tarball}`], { cwd }));
  expect(readdirSync(join(cwd, 'node_modules', name))).toEqual(expect.arrayContaining(['LICENSE', 'README.md']));
  return cwd;
}

it.each(['npm', 'pnpm'] as const)('the package works when %s has installed it', async manager => {
  const server = await install(manager, 'pg-understudy');
  const env = {
    NO_COLOR: '1',
    UNDERSTUDY_PORT: String(await freePort()),
    UNDERSTUDY_HTTP_PORT: String(await freePort()),
    UNDERSTUDY_MEMBER_PORT: String(await freePort()),
  };
  const npx = (...args: string[]): Promise<ProcessResult> =>
    run('npx', ['--no-install', 'understudy', ...args], { cwd: server, env });
  try {
    const up = await npx('up', '--detach', '--replicas', '1', '--provider', 'embedded');
    expectSuccess(up);
    expect(up.stdout).toContain('npx pg-understudy psql');
    expectSuccess(await npx('psql', '--', '-c', 'create table t as select 42 as i'));
    for (const path of ['/', '/metrics'])
      expect((await fetch(`http://127.0.0.1:${env.UNDERSTUDY_HTTP_PORT}${path}`)).status).toBe(200);
    expectSuccess(await npx('init', '--machines', '127.0.0.1'));
    expectSuccess(await run(process.execPath, ['-e', "require('pg-understudy/testing')"], { cwd: server }));
    expect((await npx('psql', '--', '-c', 'select i from t')).stdout).toContain('42');
  } finally {
    expectSuccess(await npx('destroy', '--yes'));
    expect(readdirSync(server)).not.toContain('understudy-data');
  }
});

const APPLICATION_TEST = `
test('a row survives a failover, but not a reset', async () => {
  const cluster = await startCluster();
  const pool = new pg.Pool({ connectionString: cluster.url });
  try {
    await pool.query('create table t as select 42 as i');
    await cluster.killPrimary();
    expect((await pool.query('table t')).rows).toEqual([{ i: 42 }]);
    await cluster.reset();
    await expect(pool.query('table t')).rejects.toMatchObject({ code: '42P01' });
  } finally {
    await pool.end();
    await cluster.stop();
  }
}, 100_000);
`;

it('Jest and Vitest can use the testing API', { timeout: 600_000 }, async () => {
  const cwd = await install('npm', 'pg-understudy');
  expectSuccess(await run('npm', [...INSTALL.npm, 'jest@30', 'vitest@5', 'pg@8'], { cwd }));
  const requires = "const pg = require('pg'); const { startCluster } = require('pg-understudy/testing');";
  const imports = "import pg from 'pg'; import { startCluster } from 'pg-understudy/testing';";
  writeFileSync(join(cwd, 'jest.test.js'), requires + APPLICATION_TEST);
  writeFileSync(join(cwd, 'vitest.test.mjs'), imports + APPLICATION_TEST);
  expectSuccess(await run(process.execPath, ['node_modules/.bin/jest', 'jest.test.js'], { cwd }));
  const vitest = ['node_modules/.bin/vitest', 'run', '--globals', 'vitest.test.mjs'];
  expectSuccess(await run(process.execPath, vitest, { cwd }));
});
