import { chmodSync, mkdtempSync, readdirSync, rmSync, symlinkSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { expect, it, onTestFinished } from 'vitest';
import { findOrInstallPostgres } from '../../../packages/server/src/provision/binaries.ts';
import { UNDERSTUDY_BIN } from '../../support/cluster.ts';
import { expectSuccess, run } from '../../support/program.ts';

it('`run` warns of an older minor release only when it creates the cluster, and `up` at every start', async () => {
  const cwd = mkdtempSync(join(tmpdir(), 'understudy-older-'));
  chmodSync(cwd, 0o755);
  // The included PostgreSQL, behind a script that claims an older release.
  const { provider } = await findOrInstallPostgres({ provider: 'embedded', binDir: null, postgresMajor: null });
  for (const name of readdirSync(provider.binDirectory))
    if (name !== 'postgres') symlinkSync(join(provider.binDirectory, name), join(cwd, name));
  const script = `#!/bin/sh
[ "$1" = --version ] && echo 'postgres (PostgreSQL) ${provider.version.major}.0' && exit
exec '${provider.binDirectory}/postgres' "$@"`;
  writeFileSync(join(cwd, 'postgres'), script, { mode: 0o755 });
  writeFileSync(
    join(cwd, 'understudy.yaml'),
    `{ binDir: ${cwd}, binaryCheck: off, replicas: 0, port: 0, httpPort: 0, memberPort: 0 }`,
  );
  const understudy = (...args: string[]) => run(process.execPath, [UNDERSTUDY_BIN, ...args], { cwd });
  onTestFinished(async () => {
    await understudy('down');
    rmSync(cwd, { recursive: true });
  });
  const warns = async (...args: string[]): Promise<boolean> => {
    const result = await understudy(...args);
    expectSuccess(result);
    return result.stderr.includes('is older than');
  };
  const command = ['run', '--', process.execPath, '-e', '0'];
  expect([await warns(...command), await warns(...command), await warns('up', '--detach')]).toEqual([
    true,
    false,
    true,
  ]);
});
