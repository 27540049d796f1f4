// An audit log must list the read of every client. Another module stands in for pgaudit.

import { copyFileSync } from 'node:fs';
import { join } from 'node:path';
import { expect, onTestFinished, test, vi } from 'vitest';
import { sql } from '../../../../../test/support/postgres-fixture.ts';
import { connectClient, startProxyFixture } from '../../../../../test/support/proxy-fixture.ts';
import { until } from '../../../../../test/support/wait.ts';
import { SharedReads } from '../../../src/lanes/shared-reads.ts';

test.each(['library', 'settings'])('no read is offered for sharing if the server has the %s of pgaudit', async sign => {
  const fixture = await startProxyFixture(0);
  onTestFinished(() => fixture.close());
  const { primary, sandbox } = fixture;
  const enter = vi.spyOn(SharedReads.prototype, 'enter');
  onTestFinished(() => enter.mockRestore());
  let client = await connectClient(fixture);
  const isOffered = async (): Promise<boolean> => {
    enter.mockClear();
    await client.query('SELECT amname FROM pg_am');
    return enter.mock.calls.length > 0;
  };
  await until('a read is offered', isOffered);
  if (sign === 'library') {
    const [library] = await sql(primary, "SELECT setting FROM pg_config WHERE name = 'PKGLIBDIR'");
    const suffix = process.platform === 'darwin' ? 'dylib' : 'so';
    const path = join(sandbox.directory, `pgaudit.${suffix}`);
    copyFileSync(join(String(library!['setting']), `auto_explain.${suffix}`), path);
    await sql(primary, `ALTER SYSTEM SET session_preload_libraries = '${path}'`);
  } else await sql(primary, "ALTER SYSTEM SET pgaudit.log = 'read'");
  await sql(primary, 'SELECT pg_reload_conf()');
  await until('no read is offered', async () => {
    if (sign === 'settings') {
      await client.end();
      client = await connectClient(fixture);
    }
    return !(await isOffered());
  });
  for (let i = 0; i < 20; i++) expect(await isOffered()).toBe(false);
});
