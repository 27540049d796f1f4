// Runs the code for systems without /proc, such as macOS, with the real ps and lsof behind scripts that distort them.

import { mkdirSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { listServerProcesses } from '@understudy/os';
import { afterAll, afterEach, beforeAll, beforeEach, describe, expect, test, vi } from 'vitest';
import {
  createSandbox,
  type Sandbox,
  startPrimary,
  type TestMember,
} from '../../../../test/support/postgres-fixture.ts';
import { findPrograms, has } from '../../../../test/support/requirements.ts';
import { fenceServer } from '../../src/instance/fence.ts';
import { attachToPostmaster, findPostmaster } from '../../src/instance/postmaster.ts';
import { prepareServerStart } from '../../src/instance/start.ts';

describe.runIf(has('ps', 'lsof'))('finding processes without /proc', () => {
  const { platform } = process;
  let sandbox: Sandbox;
  let member: TestMember;
  let data: string;
  let count = 0;

  /** In the script, `real` runs the real program. */
  function replaceProgram(name: string, script: string): void {
    const directory = join(sandbox.directory, `bin${count++}`);
    mkdirSync(directory);
    const text = `#!/bin/sh\n${script.replaceAll('real', `${findPrograms(name)[0]} "$@"`)}\n`;
    writeFileSync(join(directory, name), text, { mode: 0o755 });
    vi.stubEnv('PATH', `${directory}:${process.env['PATH']}`);
  }

  beforeAll(async () => {
    sandbox = await createSandbox('embedded');
    member = await sandbox.member('n1');
    data = member.spec.paths.dataDirectory;
    await startPrimary(member);
  });
  beforeEach(() => void Object.defineProperty(process, 'platform', { value: 'darwin' }));
  afterEach(() => {
    Object.defineProperty(process, 'platform', { value: platform });
    vi.unstubAllEnvs();
  });
  afterAll(() => sandbox.close());

  test("the user's locale and time zone change nothing", async () => {
    const before = await findPostmaster(data);
    expect(before).not.toBeNull();
    vi.stubEnv('LC_ALL', 'de_DE.UTF-8');
    vi.stubEnv('TZ', 'JST-9');
    replaceProgram('ps', 'if [ "$LC_ALL" = C ]; then real; else real | sed s/:/./g; fi');
    expect(await findPostmaster(data)).toEqual(before);
  });

  test.each([
    ['ps', 'true'],
    ['ps', 'real | sed s/:/./g'],
    ['lsof', 'exit 127'],
    ['lsof', 'exit 1'],
  ])('a broken %s (%s) is an error, not an empty list', async (name, script) => {
    replaceProgram(name, script);
    await expect(listServerProcesses(data)).rejects.toMatchObject({ code: 'processes-unknown' });
  });

  test('a directory that is unused or missing has no processes', async () => {
    for (const name of ['pg_wal', 'missing']) expect(await listServerProcesses(join(data, name))).toEqual([]);
  });

  test('a server that the list lacks does not count as fenced, and keeps its postmaster.pid', async () => {
    replaceProgram('ps', 'real | grep -v postgres');
    await expect(prepareServerStart(member.spec, { role: 'replica', upstream: null })).rejects.toMatchObject({
      code: 'fence-incomplete',
    });
    expect(readFileSync(join(data, 'postmaster.pid'), 'utf8')).toContain('ready');
  });

  test('fencing kills the server, and noticing its exit needs no ps', async () => {
    const postmaster = (await findPostmaster(data))!;
    expect(await fenceServer(data, 60_000)).toBeGreaterThan(1);
    replaceProgram('ps', 'exit 1');
    expect(await attachToPostmaster(postmaster).exited).toMatchObject({ pid: postmaster.pid });
  });
});
