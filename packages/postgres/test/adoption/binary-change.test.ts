import { mkdtempSync, realpathSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { expect, onTestFinished, test } from 'vitest';
import { findBinaryChangeObstacles, writeBinariesRecord } from '../../src/adoption/binary-change.ts';

test('if the collations cannot be probed, the same binaries start with a warning, and others are refused', async () => {
  const directory = realpathSync(mkdtempSync(join(tmpdir(), 'understudy-binaries-')));
  onTestFinished(() => rmSync(directory, { recursive: true }));
  const collation = { database: 'shop', name: null, provider: 'icu', locale: 'de', dependents: [] } as const;
  await writeBinariesRecord(directory, {
    binDirectory: directory,
    version: 180_004,
    collations: [{ ...collation, recordedVersion: '153.14', actualVersion: '153.14' }],
  });
  const warnings: string[] = [];
  const check = (text: string) => {
    // Node.js rejects the options of initdb.
    const programs = { postgres: process.execPath, initdb: process.execPath };
    const provider = { kind: 'system', binDirectory: directory, ...programs, version: { major: 18, text } } as const;
    return findBinaryChangeObstacles({ provider, account: null }, [directory], message => warnings.push(message));
  };

  expect(await check('18.4')).toEqual([]);
  await expect(check('18.5')).rejects.toMatchObject({ code: 'initdb-failed' });
  expect(warnings).toEqual([expect.stringMatching(/not be checked before the start: .*bad option/)]);
});
