import { makePrivateDirectory } from '@understudy/os';
import { expect, onTestFinished, test } from 'vitest';
import { CREDENTIALS, createSandbox, sql, startPrimary } from '../../../../test/support/postgres-fixture.ts';
import { AGENT_DATABASE } from '../../src/client/credentials.ts';
import { runPhysicalImport } from '../../src/import/physical.ts';

// Clients may log in before the agent's first repair, and the router needs its privileges to check their passwords.
test('a physical copy of a plain server has all managed objects before an agent runs', async () => {
  const sandbox = await createSandbox('embedded');
  onTestFinished(() => sandbox.close());
  const [source, { spec, server }] = [await sandbox.member('source'), await sandbox.member('copy')];
  await startPrimary(source);
  await sql(source, `ALTER DATABASE ${AGENT_DATABASE} IS_TEMPLATE false`);
  await sql(source, `DROP DATABASE ${AGENT_DATABASE} WITH (FORCE)`);

  await makePrivateDirectory(spec.account, spec.paths.memberDirectory);
  await runPhysicalImport(
    spec,
    { host: '127.0.0.1', port: source.spec.settings.port, user: 'postgres', password: CREDENTIALS.superuser },
    {
      onProgress: () => undefined,
      followOptions: null,
      getInheritedSettings: () => ({}),
      checkCopy: null,
      signal: new AbortController().signal,
    },
  );

  await server.start({ role: 'primary', synchronousNames: { kind: 'none' } });
  await server.waitUntilReady(20_000);
  expect(await server.reconcileManagedObjects(20_000)).toEqual([]);
});
