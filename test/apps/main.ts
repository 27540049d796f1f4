// The application suite: real stacks through the router, held to the targets in docs/applications.md.
//
//     npm run check -- apps [--stacks django,gitea] [--kills 20] [--seconds 6] [--write]
//
// `--write` puts the results of all stacks into docs/applications.md.

import { mkdirSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { parseArgs } from 'node:util';
import { useRelaxedTimeouts } from '../support/relaxed-timeouts.ts';
import { AIRFLOW, measureAirflow } from './airflow.ts';
import { type Measurement, measure } from './measure.ts';
import { counterError, describeStatements, formatTable, replaceTable, replicaShare, TARGETS } from './report.ts';
import { condaVersion, install } from './software.ts';
import { STACKS, selectStacks } from './stacks/index.ts';

const PAGE = fileURLToPath(new URL('../../docs/applications.md', import.meta.url));
const REPORT_DIRECTORY = fileURLToPath(new URL('../../test-results/apps', import.meta.url));

const { values } = parseArgs({
  options: {
    stacks: { type: 'string' },
    kills: { type: 'string', default: '20' },
    seconds: { type: 'string', default: '6' },
    write: { type: 'boolean', default: false },
  },
});
if (!/^\d+$/.test(values.kills)) throw new Error('--kills must be an integer');
if (!/^[1-9]\d*$/.test(values.seconds)) throw new Error('--seconds must be a positive integer');
if (values.write && values.stacks !== undefined) throw new Error('--write cannot be combined with --stacks');
const [kills, seconds] = [Number(values.kills), Number(values.seconds)];
const names = values.stacks?.split(',');
const stacks = selectStacks(names?.filter(name => name !== 'airflow'));
const command = `npm run check -- apps --kills ${kills} --seconds ${seconds}`;
const measurements = new Map<string, Measurement>();

/** Each target of an application, with the text that is printed if it is missed. */
type Targets = readonly (readonly [isMet: boolean, miss: string])[];

const percent = (share: number): string => `${Math.floor(share * 100)} %`;

async function checkStack(stack: (typeof STACKS)[number]): Promise<Targets> {
  install(stack.software);
  const measured = await measure(stack, { kills, durationMs: seconds * 1000, reportDirectory: REPORT_DIRECTORY });
  measurements.set(stack.describe(), measured);
  const details = join(REPORT_DIRECTORY, `${stack.name}.statements.txt`);
  writeFileSync(details, `${describeStatements(measured)}\n`);
  const outcomes = JSON.stringify({ kills: measured.kills, switchovers: measured.switchovers }, null, 2);
  writeFileSync(join(REPORT_DIRECTORY, `${stack.name}.failures.json`), outcomes);

  const limits = stack.limits ?? { replicaShare: TARGETS.replicaShare, failuresPerFault: 0 };
  const [error, share] = [counterError(measured), replicaShare(measured)];
  const { reads, writes } = measured.switchovers;
  return [
    [error <= TARGETS.counterError, `the counters are wrong by ${percent(error)}; see ${details}`],
    [share >= limits.replicaShare, `replicas ran only ${percent(share)}; see ${details}`],
    // Only a write that meets a crash may fail.
    ...[measured.kills.reads.failures, [...reads.failures, ...writes.failures]].map(
      failures =>
        [
          failures.length <= limits.failuresPerFault * kills,
          `${failures.length} requests failed: ${failures.slice(0, 5).join('; ')}`,
        ] as const,
    ),
  ];
}

async function checkAirflow(): Promise<Targets> {
  install(AIRFLOW);
  const { cpuMicroseconds: cpu, readShare, statementShare } = await measureAirflow(REPORT_DIRECTORY);
  process.stdout.write(
    `Airflow ${condaVersion('airflow', 'apache-airflow-core')}: replicas ran ${percent(readShare)} of the reads and ${percent(statementShare)} of all statements. ` +
      `The primary's CPU for a run, routed / direct: ${(cpu.routed / cpu.direct).toFixed(2)} (${Math.round(cpu.routed)} / ${Math.round(cpu.direct)} µs).\n`,
  );
  return [
    [readShare >= 0.75, 'replicas ran less than 75 % of the reads'],
    [statementShare >= 0.15, 'replicas ran less than 15 % of the statements'],
  ];
}

async function report(name: string, check: Promise<Targets>): Promise<void> {
  const targets = await check.catch((error: Error): Targets => [[false, String(error.stack)]]);
  const misses = targets.flatMap(([isMet, miss]) => (isMet ? [] : `  ${miss}\n`));
  if (misses.length === 0) return void process.stdout.write(`ok     ${name}\n`);
  process.stdout.write(`FAILED ${name}\n${misses.join('')}To repeat: ${command} --stacks ${name}\n`);
  process.exitCode = 1;
}

useRelaxedTimeouts();
mkdirSync(REPORT_DIRECTORY, { recursive: true });
install({ conda: 'postgresql' });
for (const stack of stacks) await report(stack.name, checkStack(stack));
if (names?.includes('airflow') ?? true) await report('airflow', checkAirflow());

const table = formatTable(measurements, command, condaVersion('postgresql', 'postgresql'));
process.stdout.write(`\n${table}`);
writeFileSync(join(REPORT_DIRECTORY, 'table.md'), table);
if (values.write && measurements.size === STACKS.length)
  writeFileSync(PAGE, replaceTable(readFileSync(PAGE, 'utf8'), table));
