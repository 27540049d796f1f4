// What a cluster that `up --from` makes of an archive takes from its own configuration: its login and its encryption.

import { readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { expect, onTestFinished, test } from 'vitest';
import { createKey, writeKeyFile } from '../../../packages/archive/test/key-file.ts';
import { copySample } from '../../formats/samples.ts';
import { TestCluster } from '../../support/cluster.ts';
import { startLocalMembers } from '../../support/local-members.ts';
import { has } from '../../support/requirements.ts';

/** The sample `encrypted` has the role shop, whose password is shop-secret. Both have only the database postgres. */
async function prepare(sample: 'plain' | 'encrypted', settings: object = {}) {
  const directory = copySample(sample);
  const cluster = await TestCluster.prepare();
  onTestFinished(() => cluster.destroy());
  const keyFile = sample === 'encrypted' ? { backups: { keyFile: join(directory, 'key.txt') } } : {};
  writeFileSync(join(cluster.parent, 'understudy.yaml'), JSON.stringify({ replicas: 0, ...keyFile, ...settings }));
  return { cluster, restore: (...args: string[]) => cluster.up('--from', join(directory, 'archive'), ...args) };
}

/** Logs in with the URL that the cluster shows, and returns its parts. */
async function logIn(cluster: TestCluster): Promise<readonly string[]> {
  const pool = cluster.pool(1);
  await pool.query('SELECT 1').finally(() => pool.end());
  const { username, password, pathname } = new URL(cluster.url);
  return [username, password, pathname.slice(1)].map(decodeURIComponent);
}

test('the superuser keeps the configured password, whatever its characters', async () => {
  const password = "a'b\\c$$d;é";
  const { cluster, restore } = await prepare('plain', { password });
  const { code, stderr } = await restore();
  expect(code, stderr).toBe(0);
  expect(stderr).not.toMatch(/new password|not used/);
  expect(await logIn(cluster)).toEqual(['postgres', password, 'postgres']);
});

test("the application's role gets the password of the flags, and the superuser is said to have a new one", async () => {
  const { cluster, restore } = await prepare('encrypted');
  const { code, stderr } = await restore('--user', 'shop', '--password', 'changed', '--database', 'postgres');
  expect(code, stderr).toBe(0);
  expect(stderr).toContain('the superuser postgres has a new password');
  expect(await logIn(cluster)).toEqual(['shop', 'changed', 'postgres']);
});

test.each([
  ['role', { user: 'nobody', password: 'secret' }, ['postgres', expect.not.stringMatching(/^secret$/), 'postgres']],
  ['database', { user: 'shop', password: 'secret' }, ['shop', 'secret', 'postgres']],
])('a configured %s that the data lacks is named', { tags: 'slow' }, async (kind, settings, login) => {
  const { cluster, restore } = await prepare('encrypted', settings);
  const { code, stderr } = await restore();
  expect(code, stderr).toBe(0);
  expect(stderr).toContain(`the restored data has no ${kind} ${settings.user}`);
  expect(await logIn(cluster)).toEqual(login);
});

test('--from-plain restores a plain archive into a cluster whose own archive is encrypted', async () => {
  const { cluster, restore } = await prepare('plain');
  const keyFile = writeKeyFile(cluster.parent, 'new.key', await createKey());
  const { code, stderr } = await restore('--from-plain', '--backups-key-file', keyFile, '--backups-to', 'archive');
  expect(code, stderr).toBe(0);
  expect(stderr).toContain('the superuser postgres has a new password');
  await cluster.waitForStatus('a base backup', ({ archive }) => Boolean(archive?.backups));
  expect(readFileSync(join(cluster.parent, 'archive', 'archive.json'), 'latin1')).toMatch(/^age-encryption/);
});

test('--from-plain reads no encrypted archive, and needs an archive', async () => {
  const { cluster, restore } = await prepare('encrypted');
  expect((await restore('--from-plain')).stderr).toContain('"archive-key"');
  expect((await cluster.up('--from-plain')).stderr).toContain('needs --from with an archive');
});

test.runIf(has('etcd'))('restore.plain does the same for a member', { tags: 'slow' }, async () => {
  const directory = copySample('plain');
  const backups = { to: join(directory, 'new'), keyFile: writeKeyFile(directory, 'new.key', await createKey()) };
  const restore = { from: join(directory, 'archive'), plain: true, by: 'n1' };
  const [member] = await startLocalMembers(['n1'], () => ({ backups, restore }));
  await member!.waitForStatus('a base backup', ({ archive }) => Boolean(archive?.backups));
  expect(readFileSync(join(backups.to, 'archive.json'), 'latin1')).toMatch(/^age-encryption/);
  await member!.stop();
  const { stdout, stderr } = await member!.ended!;
  expect(stdout + stderr).toContain('the superuser postgres now has the password in');
});
