// A major upgrade names the outside users of the cluster's WAL beforehand, and none of the cluster's own.

import { join } from 'node:path';
import pg from 'pg';
import { expect, it, onTestFinished } from 'vitest';
import { TestCluster } from '../../support/cluster.ts';
import { expectSuccess } from '../../support/program.ts';
import { has } from '../../support/requirements.ts';

it.runIf(has('micromamba'))('names archive_command, foreign slots and streams', { timeout: 400_000 }, async () => {
  const cluster = await TestCluster.prepare();
  onTestFinished(() => cluster.destroy());
  const archive = ['--backups-to', join(cluster.parent, 'archive')];
  expectSuccess(await cluster.up('--provider', 'conda', '--postgres', '17', '--replicas', '1', ...archive));
  await cluster.waitForStatus('a base backup', status => (status.archive?.backups ?? 0) > 0);
  const rehearse = () => cluster.command('cluster', 'upgrade', '--postgres', '18', '--dry-run');
  expect(await rehearse()).toMatchObject({
    code: 0,
    stderr: 'Checking and rehearsing…\nnothing was done (--dry-run)\n',
  });

  expectSuccess(await cluster.command('config', 'set', 'archive_command', 'test -n hunter2'));
  expectSuccess(await cluster.command('config', 'set', 'archive_mode', 'on'));
  expectSuccess(await cluster.command('down'));
  expectSuccess(await cluster.up(...archive));
  const { members, primary } = await cluster.waitUntilHealthy();
  const url = new URL(cluster.url);
  url.port = `${members.find(({ id }) => id !== primary)!.port}`;
  url.search = 'replication=database&application_name=receiver';
  const client = new pg.Client(url.href).on('error', () => undefined);
  await client.connect();
  onTestFinished(() => client.end());
  await client.query('CREATE_REPLICATION_SLOT barman PHYSICAL');
  await client.query('SET wal_sender_timeout = 0');
  const { rows } = await client.query('IDENTIFY_SYSTEM');
  await new Promise((resolve, reject) => {
    client.connection.once('replicationStart', resolve);
    client.query(`START_REPLICATION ${rows[0].xlogpos}`).catch(reject);
  });

  const { code, stderr } = await rehearse();
  expect([code, stderr.replaceAll(/\s+/g, ' ')]).toEqual([
    0,
    expect.stringMatching(/slots: barman\. .* upgrade: receiver\. .* tool in archive_command /),
  ]);
  expect(stderr).not.toContain('hunter2');
});
