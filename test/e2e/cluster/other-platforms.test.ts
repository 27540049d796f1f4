import { mkdirSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { expect, onTestFinished, test } from 'vitest';
import { TestCluster, UNDERSTUDY_BIN } from '../../support/cluster.ts';
import { createSandbox, startPrimary } from '../../support/postgres-fixture.ts';
import { preload } from '../../support/preload.ts';
import { run } from '../../support/program.ts';
import { findPrograms, has } from '../../support/requirements.ts';

test.runIf(has('ps', 'lsof'))('`down` fails beside a running server that the process list lacks', async () => {
  const sandbox = await createSandbox('embedded');
  onTestFinished(() => sandbox.close());
  const { directory } = sandbox;
  mkdirSync(join(directory, 'members'));
  await startPrimary(await sandbox.member('members/n1'));
  writeFileSync(join(directory, 'understudy.json'), '{}');
  writeFileSync(join(directory, 'ps'), `#!/bin/sh\n${findPrograms('ps')[0]} "$@" | grep -v postgres`, { mode: 0o755 });
  preload("Object.defineProperty(process, 'platform', { value: 'darwin' });");
  const down = (env = {}) => run(process.execPath, [UNDERSTUDY_BIN, 'down', '--data', directory], { env });
  expect(await down({ PATH: `${directory}:${process.env['PATH']}` })).toMatchObject({
    code: 1,
    stderr: expect.stringContaining('is still running'),
  });
  expect(await down()).toMatchObject({ code: 0, stdout: expect.stringContaining('are stopped') });
});

test.runIf(process.platform === 'linux')('without glibc, `up` advises only the provider that works', async () => {
  const cluster = await TestCluster.prepare();
  onTestFinished(() => cluster.destroy());
  preload(`process.report.getReport = () => ({ header: {} });
    Object.defineProperty(process, 'arch', { value: 's390x' });`);
  const { stderr } = await cluster.command('up', '--provider', 'embedded');
  expect(stderr).toContain('--provider system');
  expect(stderr).not.toContain('--provider conda');
});
