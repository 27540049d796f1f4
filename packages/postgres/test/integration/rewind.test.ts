import { execFileSync } from 'node:child_process';
import { readdirSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { runCommand } from '@understudy/os';
import { describe, expect, test } from 'vitest';
import { CREDENTIALS } from '../../../../test/support/postgres-fixture.ts';
import { has } from '../../../../test/support/requirements.ts';
import {
  addressOf,
  diverge,
  expectSameContent,
  next,
  old,
  rewindFrom,
  runAll,
  sandbox,
  TIMEOUT_MS,
  useRewindFixture,
} from './rewind-fixture.ts';

// The embedded provider has no pg_rewind.
describe.runIf(has('postgresql-15'))('a rewind with the system provider', { tags: 'slow' }, () => {
  useRewindFixture('system');

  test('produces the same bytes as pg_rewind', async () => {
    await diverge();
    await old.server.stop(TIMEOUT_MS);
    const ours = old.spec.paths.dataDirectory;
    const theirs = `${ours}.theirs`;
    execFileSync('cp', ['-a', ours, theirs]);
    await rewindFrom(next, old);
    const args = [
      '--no-sync',
      '-D',
      theirs,
      `--source-server=host=127.0.0.1 port=${addressOf(next).port} user=postgres`,
    ];
    const options = { timeoutMs: TIMEOUT_MS, env: { PGPASSWORD: CREDENTIALS.superuser } };
    expect(
      await runCommand(sandbox.account, join(sandbox.provider.binDirectory, 'pg_rewind'), args, options),
    ).toMatchObject({ exitCode: 0 });
    const filesIn = (directory: string): string[] =>
      readdirSync(directory, { recursive: true, encoding: 'utf8' })
        .filter(path => /^(base\/\d+|global|pg_xact)\/(\d|pg_filenode)/.test(path))
        .sort();
    expect(filesIn(ours)).toEqual(filesIn(theirs));
    expect(
      filesIn(ours).filter(path => !readFileSync(join(ours, path)).equals(readFileSync(join(theirs, path)))),
    ).toEqual([]);
    await expectSameContent(old, next);
  });
});

describe('a rewind with the embedded provider', () => {
  useRewindFixture('embedded');

  test('undoes the changes of a crashed primary to every kind of relation, and fetches no unchanged table', async () => {
    await runAll(
      old,
      `CREATE TABLE large WITH (fillfactor = 10) AS SELECT repeat('x', 700) FROM generate_series(1, 6000)`,
      'SELECT pg_switch_wal()',
    );
    await runAll(old, 'UPDATE t SET n = n + 1 WHERE id % 5 = 0');
    await diverge();
    await old.server.fence();
    expect(await rewindFrom(next, old)).toBeLessThan(3000 * 8192);
    await expectSameContent(old, next);
  });
});
