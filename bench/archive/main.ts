// Benchmarks the archive on one machine: full backups and restores against pgBackRest, and write throughput with
// archiving on and off.
//
//     npm run bench -- archive [--scale 340] [--random-mb 0] [--rounds 3] [--seconds 10] [--only copies|writes]
//                              [--out DIR]
//
// Requires Debian's PostgreSQL and pgBackRest. pgbench scale 340 is 5 GB.

import { parseArgs } from 'node:util';
import { markdownTable, publishResults } from '../lib/publish.ts';
import { median, ratioOfRounds } from '../lib/stats.ts';
import { measureBackups } from './backups.ts';
import { measureWrites } from './writes.ts';

const { values } = parseArgs({
  options: {
    scale: { type: 'string', default: '340' },
    'random-mb': { type: 'string', default: '0' },
    rounds: { type: 'string', default: '3' },
    seconds: { type: 'string', default: '10' },
    only: { type: 'string' },
    out: { type: 'string', default: 'bench-results' },
  },
});
const rounds = Number(values.rounds);
const log = (text: string): void => void process.stderr.write(`${text}\n`);
const ratioText = (ours: readonly number[], theirs: readonly number[]): string =>
  ratioOfRounds(ours, theirs)?.median.toFixed(2) ?? '';

const copies =
  values.only === 'writes'
    ? null
    : await measureBackups(Number(values.scale), Number(values['random-mb']), rounds, log);
const writes = values.only === 'copies' ? null : await measureWrites(Number(values.seconds), rounds * 3, log);
const parts: string[] = [];
if (copies !== null) {
  const rows = (['backup', 'restore'] as const).map(operation => {
    const { Understudy: ours, encrypted, pgBackRest: theirs } = copies[operation];
    return [
      operation,
      median(ours).toFixed(1),
      median(theirs).toFixed(1),
      ratioText(theirs, ours),
      median(encrypted).toFixed(1),
      ratioText(encrypted, ours),
    ];
  });
  parts.push(
    markdownTable([
      [
        `${(copies.bytes / 1e9).toFixed(1)} GB, seconds`,
        'Understudy',
        'pgBackRest',
        'times as fast',
        'encrypted',
        'times as long',
      ],
      ...rows,
    ]),
  );
}
if (writes !== null) {
  const { withArchive, without } = writes;
  const cells = [median(withArchive).toFixed(0), median(without).toFixed(0), ratioText(withArchive, without)];
  parts.push(
    markdownTable([
      ['transactions a second', 'archive on', 'off', 'on / off'],
      ['TPC-B, 32 clients', ...cells],
    ]),
  );
}
const report = parts.join('\n');
process.stdout.write(report);
publishResults(values.out, 'archive', { copies, writes }, report);
process.exit(0);
