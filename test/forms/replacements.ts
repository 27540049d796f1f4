// The events in which a provider gives the names of a hosted database to servers with another system identifier.

import { execFile } from 'node:child_process';
import { readdir } from 'node:fs/promises';
import { join } from 'node:path';
import { promisify } from 'node:util';
import { choosePostgresOsAccount, makePrivateDirectory, spawnOptionsForAccount } from '@understudy/os';
import { cloneServer } from '@understudy/postgres/datadir';
import { ensureCondaBinaries } from '@understudy/postgres/install';
import type { HostedService } from '../support/hosted-service.ts';
import { createSandbox, sql, type TestMember } from '../support/postgres-fixture.ts';
import { type RunningCluster, startReplica, startTestCluster } from '../support/proxy-fixture.ts';
import type { HostedEvents } from './form.ts';

/** Returns the programs of the versions before and after an upgrade. The first call downloads them. */
export async function installVersions(): Promise<readonly [older: string, newer: string]> {
  const account = await choosePostgresOsAccount();
  return [await ensureCondaBinaries(17, account), await ensureCondaBinaries(18, account)];
}

/** Stands in for the provider's logical replication. */
async function copyApplication(from: TestMember, to: TestMember): Promise<void> {
  const [{ statements } = {}] = await sql(
    from,
    `select format('alter role app password %L;
    insert into lists select * from json_populate_recordset(null::lists, %L)', rolpassword, (select json_agg(lists) from lists))
    as statements from pg_authid where rolname = 'app'`,
  );
  await sql(
    to,
    `drop table if exists lists; create table lists (key int primary key, items text[] not null);
    create table if not exists audits (id text); alter table audits owner to app;
    alter table lists owner to app; grant create on schema public to app; ${statements}`,
  );
}

/** Stops the servers, runs pg_upgrade, and makes new replicas. */
async function upgrade({ primary: old, replicas: oldReplicas }: HostedService): Promise<RunningCluster> {
  const [, bin] = await installVersions();
  const sandbox = await createSandbox('system', bin);
  const primary = await sandbox.member('n1', 100);
  const [{ memberDirectory: cwd, dataDirectory }, oldDirectory] = [primary.spec.paths, old.spec.paths.dataDirectory];
  const run = (program: string, ...args: string[]) =>
    promisify(execFile)(join(bin, program), ['-U', 'postgres', '--no-sync', '-D', dataDirectory, ...args], {
      ...spawnOptionsForAccount(sandbox.account),
      cwd,
    });
  for (const { server } of [old, ...oldReplicas]) await server.stop(60_000);
  await makePrivateDirectory(sandbox.account, cwd);
  await run('initdb', '--wal-segsize=4');
  await run(
    'pg_upgrade',
    '-b',
    old.spec.provider.binDirectory,
    '-d',
    oldDirectory,
    '-o',
    `-c hba_file=${dataDirectory}/pg_hba.conf`,
  );
  const files = (await readdir(oldDirectory)).filter(name => name.endsWith('.conf'));
  await promisify(execFile)('cp', ['-a', ...files, dataDirectory], { cwd: oldDirectory });
  await primary.server.start({ role: 'primary', synchronousNames: { kind: 'none' } });
  await primary.server.waitUntilReady(60_000);
  const replicas = [await sandbox.member('n2', 100), await sandbox.member('n3', 100)];
  for (const replica of replicas) {
    const source = { host: '127.0.0.1', port: primary.spec.settings.port };
    await cloneServer(replica.spec, {
      source,
      systemId: await primary.server.systemId(),
      slotName: `slot_${replica.id}`,
    });
    await startReplica(primary, replica, 1);
  }
  return { sandbox, primary, replicas };
}

export function createReplacements(service: HostedService): Omit<HostedEvents, 'compareWithNewProxy'> {
  let previous: RunningCluster;
  return {
    async switchToCopy(version) {
      const green = await startTestCluster(2, {}, version === 'older' ? (await installVersions())[0] : undefined);
      await sql(green.primary, 'create role app login');
      await copyApplication(service.primary, green.primary);
      await service.setUp(green);
      previous = service.switchTo(green);
    },
    async switchBack() {
      await copyApplication(service.primary, previous.primary);
      previous = service.switchTo(previous);
    },
    async upgrade() {
      const upgraded = await upgrade(service);
      await service.setUp(upgraded);
      previous = service.switchTo(upgraded);
    },
    discardPrevious: () => service.discard(previous),
  };
}
