import { chmodSync, mkdirSync, mkdtempSync, readdirSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { expect, it } from 'vitest';
import { freePort } from '../../support/free-port.ts';
import { expectSuccess, type ProcessResult, run } from '../../support/program.ts';

const ROOT = fileURLToPath(new URL('../../..', import.meta.url));

it('the published packages create a cluster in an empty folder and remove it again', async () => {
  const parent = mkdtempSync(join(tmpdir(), 'understudy-packed-'));
  chmodSync(parent, 0o755);
  const folder = join(parent, 'app');
  mkdirSync(folder);
  const env = {
    NO_COLOR: '1',
    UNDERSTUDY_PORT: String(await freePort()),
    UNDERSTUDY_HTTP_PORT: String(await freePort()),
    UNDERSTUDY_MEMBER_PORT: String(await freePort()),
  };
  const npx = (...args: string[]): Promise<ProcessResult> =>
    run('npx', ['--no-install', 'understudy', ...args], { cwd: folder, env });
  try {
    const workspaces = ['core', 'wire', 'router', 'server'].flatMap(name => ['-w', `packages/${name}`]);
    expectSuccess(await run('npm', ['pack', '--silent', ...workspaces, '--pack-destination', parent], { cwd: ROOT }));
    const packages = readdirSync(parent)
      .filter(name => name.endsWith('.tgz'))
      .map(name => join(parent, name));
    expectSuccess(
      await run('npm', ['install', '--no-audit', '--no-fund', '--prefer-offline', ...packages], { cwd: folder }),
    );

    const up = await npx('up', '--detach', '--replicas', '1');
    expectSuccess(up);
    expect(up.stdout).toContain('npx understudy psql');
    const result = await npx('psql', '--', '-At', '-c', 'create table t as select 42 as i', '-c', 'select i from t');
    expect(result.stdout.trim().split('\n').at(-1)).toBe('42');
  } finally {
    expectSuccess(await npx('destroy', '--yes'));
    expect(readdirSync(folder)).not.toContain('understudy-data');
    rmSync(parent, { recursive: true, force: true });
  }
});
