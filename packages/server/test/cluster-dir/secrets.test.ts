import { readFileSync, statSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { expect, test } from 'vitest';
import { testDirectory } from '../../../store/test/fixture.ts';
import {
  createSecrets,
  readSecretGenerations,
  readSecrets,
  rotateSecrets,
  selectActiveSecrets,
} from '../../src/cluster-dir/secrets.ts';

test('secrets are read back, readable by their owner only, whatever the umask is', async () => {
  const umask = process.umask(0);
  try {
    const path = join(testDirectory(), 'secrets.json');
    const secrets = await createSecrets(path);
    expect(await readSecrets(path)).toEqual(secrets);
    expect(statSync(path).mode & 0o777).toBe(0o600);
  } finally {
    process.umask(umask);
  }
});

test('each secret is long, unique and URL-safe', async () => {
  const path = join(testDirectory(), 'secrets.json');
  const generated = async (): Promise<readonly string[]> => {
    const { superuser, replication, router, token } = await createSecrets(path);
    return [superuser, replication, router, token];
  };
  const all = [...(await generated()), ...(await generated())];
  expect(new Set(all).size).toBe(8);
  for (const secret of all) expect(secret).toMatch(/^[A-Za-z0-9]{24}$/);
});

test('the superuser is postgres unless the file names another role', async () => {
  const path = join(testDirectory(), 'secrets.json');
  expect((await createSecrets(path, 'understudy')).superuserRole).toBe('understudy');
  expect((await readSecrets(path)).superuserRole).toBe('understudy');
  const earlier = '{"superuser":"a","replication":"b","router":"c","token":"d"}';
  writeFileSync(path, earlier);
  expect((await readSecrets(path)).superuserRole).toBe('postgres');
  writeFileSync(path, earlier.replace('{', '{"superuserRole":"x; drop",'));
  await expect(readSecrets(path)).rejects.toThrow(expect.objectContaining({ code: 'state-corrupt' }));
});

test.each<[string, string | null]>([
  ['missing', null],
  ['empty', ''],
  ['truncated', '{"superuser": "x"'],
  ['missing one secret', '{"superuser":"a","replication":"b","router":"c"}'],
  ['with an empty secret', '{"superuser":"a","replication":"b","router":"c","token":""}'],
])('a file that is %s is refused and not modified', async (_what, content) => {
  const path = join(testDirectory(), 'secrets.json');
  if (content !== null) writeFileSync(path, content);
  await expect(readSecrets(path)).rejects.toThrow(expect.objectContaining({ code: 'state-corrupt' }));
  if (content !== null) expect(readFileSync(path, 'utf8')).toBe(content);
});

test("a file rotated twice still has the generation in use, and keeps the superuser's password", async () => {
  const path = join(testDirectory(), 'secrets.json');
  const first = await createSecrets(path);
  await rotateSecrets(path);
  await rotateSecrets(path);
  const generations = await readSecretGenerations(path);
  const all = [0, 1, 2].map(secretsGeneration => selectActiveSecrets(generations, { secretsGeneration }));
  expect([all[0], all[2]]).toEqual([first, await readSecrets(path)]);
  expect(new Set(all.flatMap(({ replication, router, token }) => [replication, router, token])).size).toBe(9);
  expect(all[2]!.superuser).toBe(first.superuser);
});

test('the fields that a newer release has added are accepted, and survive a rotation', async () => {
  const path = join(testDirectory(), 'secrets.json');
  const added = { added: 'a', application: { user: 'shop', password: 'b', database: 'shop', added: 'c' } };
  writeFileSync(path, JSON.stringify({ ...(await createSecrets(path)), ...added }));
  await rotateSecrets(path);
  expect(await readSecretGenerations(path)).toMatchObject({ newest: added, earlier: [added] });
});
