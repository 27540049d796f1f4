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

async function evaluate(cwd: string, source: string): Promise<string> {
  const result = await run(process.execPath, ['--input-type=module', '-e', source], { cwd });
  expectSuccess(result);
  return result.stdout.trim();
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
    const testing = "import { startCluster } from 'pg-understudy/testing'; console.log(typeof startCluster)";
    expect(await evaluate(server, testing)).toBe('function');
    expect((await npx('psql', '--', '-c', 'select i from t')).stdout).toContain('42');
  } finally {
    expectSuccess(await npx('destroy', '--yes'));
    expect(readdirSync(server)).not.toContain('understudy-data');
  }
});
