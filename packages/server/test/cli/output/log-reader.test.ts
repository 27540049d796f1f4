import { appendFileSync, copyFileSync, mkdtempSync, rmSync, truncateSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { expect, it, onTestFinished } from 'vitest';
import { LogReader } from '../../../src/cli/output/log-reader.ts';

it('returns each complete line once, across a rotation', async () => {
  const directory = mkdtempSync(join(tmpdir(), 'log-'));
  onTestFinished(() => rmSync(directory, { recursive: true }));
  const path = join(directory, 'postgres.log');
  appendFileSync(path, 'one\ntwo\nthree\nfo');
  const reader = new LogReader(path, 2);
  expect(await reader.readNewLines()).toEqual(['two', 'three']);
  appendFileSync(path, 'ur\n');
  copyFileSync(path, `${path}.1`);
  truncateSync(path);
  appendFileSync(path, 'five\n');
  expect(await reader.readNewLines()).toEqual(['four', 'five']);
  expect(await reader.readNewLines()).toEqual([]);
  expect(await new LogReader(path, 3).readNewLines()).toEqual(['three', 'four', 'five']);
});
