// A relative path names another file for each member, so one machine can stand in for several.

import { copyFileSync } from 'node:fs';
import { join } from 'node:path';
import pg from 'pg';
import { expect, it, onTestFinished } from 'vitest';
import { TestCluster } from '../../support/cluster.ts';
import { expectSuccess } from '../../support/program.ts';

it('G14: a member without a library raises an alarm, and no switchover goes to it', { timeout: 240_000 }, async () => {
  const cluster = await TestCluster.prepare();
  onTestFinished(() => cluster.destroy());
  expectSuccess(await cluster.up('--provider', 'embedded'));
  const run = async (database: string, text: string): Promise<unknown> => {
    const client = new pg.Client(Object.assign(new URL(cluster.url), { pathname: database }).href);
    await client.connect();
    return (await client.query({ text, rowMode: 'array' }).finally(() => client.end())).rows?.[0]?.[0];
  };
  const directory = await run('postgres', "select setting from pg_config where name = 'PKGLIBDIR'");
  const install = (member: string, name: string): void =>
    copyFileSync(`${directory}/fuzzystrmatch.so`, join(cluster.memberDirectory(member), `${name}.so`));
  const create = (name: string) =>
    run('shop', `create function ${name}(text) returns text as '../${name}', 'soundex' language c immutable strict`);
  const whenAlarms = (pattern: RegExp) =>
    cluster.waitForStatus(`the alarms ${pattern}`, ({ alarms }) =>
      pattern.test(alarms.map(({ message }) => message).join(' ')),
    );

  await run('postgres', 'create database shop');
  // The owner of a database may make this setting, and must not be able to prevent a switchover with it.
  await run('postgres', 'create database tenant');
  await run('postgres', "alter database tenant set local_preload_libraries = 'absent'");
  for (const member of ['n1', 'n3']) install(member, 'first');
  await create('first');
  // The agents need not have noticed the function yet.
  expect(await cluster.command('switchover', '--to', 'n2', '--yes')).toMatchObject({
    code: 6,
    stderr: expect.stringMatching(/n2\s+lacks\s+the\s+library\s+\.\.\/first/),
  });
  for (let i = 0; i < 10; i++) expect(await run('shop', "select first('Anne')")).toBe('A500');
  const { verdict, alarms } = await whenAlarms(/n2 lacks .*\.\.\/first/);
  expect([verdict, alarms.map(({ code }) => code)]).toEqual(['degraded', ['library-missing']]);

  expectSuccess(await cluster.command('switchover', '--yes'));
  expect((await cluster.status()).primary).toBe('n3');
  install('n2', 'first');
  await cluster.waitUntilHealthy();

  install('n3', 'second');
  await create('second');
  await run('postgres', "create role auditor; alter role auditor set session_preload_libraries = '../third'");
  await whenAlarms(/n1 lacks .*\.\.\/second, \.\.\/third/);
  await run('postgres', 'drop role auditor');
  await whenAlarms(/^(?!.*third).*n1 lacks .*n2 lacks /);
  await cluster.killPrimary();
  await run('shop', 'drop function second');
  await cluster.waitUntilHealthy();
});
