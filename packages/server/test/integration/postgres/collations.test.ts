import { rebuildCollationDependents } from '@understudy/postgres/instance';
import { expect, onTestFinished, test } from 'vitest';
import { createSandbox, sql, startPrimary } from '../../../../../test/support/postgres-fixture.ts';

test('partitions are searched for misplaced rows only after their indexes are rebuilt', async () => {
  const sandbox = await createSandbox('embedded');
  onTestFinished(() => sandbox.close());
  const member = await sandbox.member('n1');
  await startPrimary(member);
  const names = [...'abcdefgh'];
  await sql(member, 'CREATE TABLE public.words (word text PRIMARY KEY) PARTITION BY RANGE (word)');
  for (const name of names)
    await sql(
      member,
      `CREATE TABLE public.${name} PARTITION OF public.words FOR VALUES FROM ('${name}') TO ('${name}z')`,
    );
  // A UNION that the planner hashes returns its rows in any order.
  await sql(member, 'ALTER DATABASE postgres SET enable_sort = off');
  const dependents = ['words', ...names.map(name => `${name}_pkey`)].map(name => `public.${name}`);
  const endpoint = { ...member.server.endpoint, database: 'postgres' };
  const done = new Set<string>();
  await rebuildCollationDependents(endpoint, member.spec.provider.version.major, ['libc'], dependents, done);
  expect([...done].map(text => text.split(' ')[0])).toEqual(
    ['REINDEX', 'SELECT'].flatMap(verb => names.map(() => verb)),
  );
});
