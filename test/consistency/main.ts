// Checks the consistency levels on a real cluster under lag, recovery conflicts and failovers.
//
//     npm run check -- consistency [--minutes 10] [--seed 1] [--replicas 3] [--against CHECKOUT]
//
// `--delay-ms 1-5` delays each direction between routers and servers by a random time in that range.
// `--proxies 2` runs that many proxies of two workers each behind HAProxy. The check of outages follows, in which
// two proxies on several machines serve `strong` reads while the primary is away. Where it can, the check ends with the
// faults of whole machines. `--only` takes the parts `levels`, `outages` and `machines`, and single faults of the last
// two.

import { join, resolve } from 'node:path';
import { parseArgs } from 'node:util';
import {
  ALL_WHOLE_MACHINE_FAULTS,
  selectWholeMachineFaults,
  WHOLE_MACHINE_FAULTS,
  type WholeMachineFault,
} from '../machines/whole-machine-faults.ts';
import { canRunWholeMachines, runWholeMachineFaults } from '../machines/whole-machine-run.ts';
import { delayRouters } from '../network/delay.ts';
import { CHECKED_LEVELS } from './checker.ts';
import { isOutageName, OUTAGES, type OutageName } from './outages.ts';
import { runConsistency } from './run.ts';
import { runOutages } from './run-outages.ts';

const { values } = parseArgs({
  options: {
    minutes: { type: 'string', default: '10' },
    seed: { type: 'string', default: '1' },
    replicas: { type: 'string', default: '3' },
    proxies: { type: 'string', default: '1' },
    only: { type: 'string' },
    /** Runs the clusters of another built checkout. */
    against: { type: 'string' },
    'delay-ms': { type: 'string' },
  },
});

const bin = values.against && join(resolve(values.against), 'packages/server/bin/understudy.mjs');
const onLine = (line: string): void => void process.stderr.write(`${line}\n`);

async function checkLevels(): Promise<boolean> {
  if (values['delay-ms'] !== undefined) delayRouters(values['delay-ms']);
  const report = await runConsistency({
    seed: Number(values.seed),
    durationMs: Number(values.minutes) * 60_000,
    replicas: Number(values.replicas),
    proxies: Number(values.proxies),
    bin,
    onLine,
  });
  process.stdout.write(`${JSON.stringify(report, null, 2)}\n`);
  process.stderr.write('\nlevel         reads     stale  stale (own)  non-monotonic  over the bound  lost  foreign\n');
  for (const level of CHECKED_LEVELS) {
    const { reads, stale, staleOwn, nonMonotonic, overBound, lost, foreign } = report.levels[level];
    if (reads === 0) continue;
    const cells = [
      String(reads).padStart(7),
      String(stale).padStart(9),
      String(staleOwn).padStart(12),
      String(nonMonotonic).padStart(14),
    ];
    const bound = String(overBound).padStart(15);
    process.stderr.write(
      `${level.padEnd(12)}${cells.join(' ')} ${bound} ${String(lost).padStart(5)} ${String(foreign).padStart(8)}\n`,
    );
  }
  return report.clean;
}

async function checkOutages(names: readonly OutageName[]): Promise<boolean> {
  const report = await runOutages(names, onLine, bin);
  process.stdout.write(`${JSON.stringify(report, null, 2)}\n`);
  const answered = report.outages.reduce((sum, { readsWithoutPrimary }) => sum + readsWithoutPrimary, 0);
  onLine(`\n${answered} reads were answered while the primary was away`);
  for (const problem of report.problems) onLine(problem);
  return report.problems.length === 0;
}

async function checkWholeMachines(faults: readonly WholeMachineFault[]): Promise<boolean> {
  const report = await runWholeMachineFaults(faults, { bin, onLine });
  process.stdout.write(`${JSON.stringify(report, null, 2)}\n`);
  return report.problems.length === 0;
}

const { selected: machineFaults, others: parts } = selectWholeMachineFaults(
  values.only?.split(',') ?? [
    'levels',
    ...(Number(values.proxies) > 1 ? ['outages'] : []),
    ...(canRunWholeMachines() ? [ALL_WHOLE_MACHINE_FAULTS] : []),
  ],
);
const faultNames = Object.keys({ ...OUTAGES, ...WHOLE_MACHINE_FAULTS });
const outages = parts
  .filter(part => part !== 'levels')
  .flatMap(part => (part === 'outages' ? Object.keys(OUTAGES) : [part]))
  .map(name => {
    if (!isOutageName(name)) throw new Error(`unknown fault ${name}; there are ${faultNames.join(', ')}`);
    return name;
  });
const results = [
  !parts.includes('levels') || (await checkLevels()),
  outages.length === 0 || (await checkOutages(outages)),
  machineFaults.length === 0 || (await checkWholeMachines(machineFaults)),
];
const isClean = results.every(Boolean);
onLine(isClean ? '\nevery promise was kept' : '\nPROMISES WERE BROKEN');
process.exitCode = isClean ? 0 : 1;
