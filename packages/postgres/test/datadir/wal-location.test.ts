import {
  cpSync,
  lstatSync,
  mkdirSync,
  mkdtempSync,
  readdirSync,
  realpathSync,
  renameSync,
  rmSync,
  symlinkSync,
  writeFileSync,
} from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { expect, onTestFinished, test } from 'vitest';
import { transferWalLocation } from '../../src/datadir/wal-location.ts';
import { memberPaths } from '../../src/formats/layout.ts';

const [OLD, NEW] = ['000000010000000000000001', '0000000B0000000000000001'];

test.each([0, 1, 2, 3, 4, 5, 6])(
  'a linked pg_wal passes to the new data and back, after a crash at step %d',
  async done => {
    const root = realpathSync(mkdtempSync(join(tmpdir(), 'understudy-wal-')));
    onTestFinished(() => rmSync(root, { recursive: true }));
    const [previous, current] = [memberPaths(join(root, 'kept/n1')), memberPaths(join(root, 'n1'))];
    const [disk, oldWal, newWal] = [
      join(root, 'disk'),
      join(previous.dataDirectory, 'pg_wal'),
      join(current.dataDirectory, 'pg_wal'),
    ];
    for (const path of [join(disk, 'lost+found'), previous.dataDirectory, newWal]) mkdirSync(path, { recursive: true });
    for (const path of [join(disk, OLD), join(newWal, NEW)]) writeFileSync(path, '');
    symlinkSync('../../disk', oldWal);
    const steps = [
      () => symlinkSync(disk, join(current.memberDirectory, 'wal-location')),
      () => cpSync(join(disk, OLD), join(`${oldWal}.copy`, OLD)),
      () => rmSync(oldWal),
      () => renameSync(`${oldWal}.copy`, oldWal),
      () => renameSync(join(disk, OLD), join(disk, NEW)),
      () => renameSync(newWal, `${newWal}.moved`),
    ];
    for (const step of steps.slice(0, done)) step();

    await transferWalLocation(null, previous, current);
    expect([realpathSync(newWal), readdirSync(disk), readdirSync(oldWal)]).toEqual([disk, [NEW, 'lost+found'], [OLD]]);
    expect([readdirSync(current.dataDirectory), lstatSync(oldWal).isDirectory()]).toEqual([['pg_wal'], true]);
    await transferWalLocation(null, current, previous);
    expect([realpathSync(oldWal), readdirSync(disk), readdirSync(newWal)]).toEqual([disk, [OLD, 'lost+found'], [NEW]]);
  },
);

test('the previous data keeps its own WAL if pg_wal links to a directory inside it', async () => {
  const root = realpathSync(mkdtempSync(join(tmpdir(), 'understudy-wal-')));
  onTestFinished(() => rmSync(root, { recursive: true }));
  const [previous, current] = [memberPaths(join(root, 'kept/n1')), memberPaths(join(root, 'n1'))];
  const [oldData, newData] = [previous.dataDirectory, current.dataDirectory];
  // A base backup contains the link's target like any other directory.
  for (const path of [join(oldData, 'wal'), join(newData, 'wal'), join(newData, 'pg_wal')])
    mkdirSync(path, { recursive: true });
  for (const path of [join(oldData, 'wal', OLD), join(newData, 'pg_wal', NEW)]) writeFileSync(path, '');
  symlinkSync('wal', join(oldData, 'pg_wal'));
  await transferWalLocation(null, previous, current);
  expect([oldData, newData].map(data => readdirSync(join(data, 'pg_wal')))).toEqual([[OLD], [NEW]]);
});
