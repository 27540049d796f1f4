import { execFileSync } from 'node:child_process';
import { mkdtempSync, rmSync } from 'node:fs';
import { writeFile } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { expect, onTestFinished, test } from 'vitest';
import { readConfigFile, readReferencedFile } from '../../src/settings/file.ts';
import { readUsersFile } from '../../src/settings/users-file.ts';

test.each([
  ['configuration', 'tls: { mode: require }', (path: string) => readConfigFile('/', path)],
  ['list of users', '"app" "secret"', readUsersFile],
  ['password', 'secret', readReferencedFile],
])('a reload keeps the %s that came from a pipe', async (_, text, read) => {
  const directory = mkdtempSync(join(tmpdir(), 'understudy-pipe-'));
  onTestFinished(() => rmSync(directory, { recursive: true }));
  const path = join(directory, 'pipe');
  execFileSync('mkfifo', [path]);
  const [first] = await Promise.all([read(path), writeFile(path, text)]);
  expect(await read(path)).toEqual(first);
});
