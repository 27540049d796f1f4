// The command-line entry point of the long chaos runs.
//
//     npm run check -- chaos [--minutes 10] [--seed 1] [--replicas 2] [--acts ordinary|starving] [--report DIR]
//     npm run check -- chaos [--faults 100] [--only FAULT,…] [--against CHECKOUT] [--one-machine | --proxies 2]
//     npm run check -- chaos --only machines [--faults 20 | --minutes 10] [--against CHECKOUT]
//     npm run check -- chaos --workload orms [--driver prisma] [--minutes 10] [--seed 1] [--replicas 2]
//     npm run check -- chaos --workload pgbench [--mode simple|extended|prepared] [--minutes 10]
//       [--seed 1] [--replicas 2]

import { mkdirSync, writeFileSync } from 'node:fs';
import { join, resolve } from 'node:path';
import { parseArgs } from 'node:util';
import {
  ALL_WHOLE_MACHINE_FAULTS,
  selectWholeMachineFaults,
  WHOLE_MACHINE_FAULTS,
  type WholeMachineFault,
} from '../machines/whole-machine-faults.ts';
import { canRunWholeMachines, runWholeMachineFaults, type WholeMachineReport } from '../machines/whole-machine-run.ts';
import { DBA_ACTIONS } from './dba-actions.ts';
import { runDbaActions } from './dba-run.ts';
import { FAULTS, type Fault, mulberry32, shuffled } from './faults.ts';
import { runOrms } from './orms.ts';
import { PGBENCH_MODES, runPgbench } from './pgbench.ts';
import { renderReportPage } from './report.ts';
import { runChaos } from './run.ts';
import { ServiceCluster } from './service-cluster.ts';
import { OVERLOAD_ACTIONS } from './starve.ts';

const { values } = parseArgs({
  options: {
    /** By default 10, or unlimited with `--faults`. */
    minutes: { type: 'string' },
    /** Ends the run after this many faults. */
    faults: { type: 'string' },
    /** Injects only these faults. `machines` stands for all faults of whole machines. */
    only: { type: 'string' },
    /** Runs the cluster of another built checkout. */
    against: { type: 'string' },
    /** Runs `understudy up` even where member services with etcd are possible. */
    'one-machine': { type: 'boolean', default: false },
    /** Runs this many proxies of two workers each behind HAProxy. */
    proxies: { type: 'string' },
    seed: { type: 'string', default: '1' },
    replicas: { type: 'string', default: '2' },
    /** Instead of crashes and hangs, `ordinary` performs DBA actions, and `starving` overloads the machine. */
    acts: { type: 'string', default: 'faults' },
    /** `pgbench` and `orms` run real clients that must see no error, instead of the recording list-append workload. */
    workload: { type: 'string', default: 'lists' },
    /** The pgbench query mode. By default all three run in turn. */
    mode: { type: 'string' },
    /** The ORM to run. By default all of them run. */
    driver: { type: 'string', default: '' },
    report: { type: 'string', default: 'test-results/chaos' },
  },
});

const options = {
  seed: Number(values.seed),
  durationMs: Number(values.minutes ?? (values.faults ? Number.POSITIVE_INFINITY : 10)) * 60_000,
  replicas: Number(values.replicas),
  onLine: (line: string) => process.stderr.write(`${line}\n`),
};
const acts = new Map([
  ['ordinary', DBA_ACTIONS],
  ['starving', OVERLOAD_ACTIONS],
]).get(values.acts);
const isFullRun = acts === undefined && values.workload === 'lists' && !values['one-machine'] && !values.proxies;
const { selected: machineFaults, others: onlyFaults } = selectWholeMachineFaults(
  values.only?.split(',') ?? (isFullRun && canRunWholeMachines() ? [ALL_WHOLE_MACHINE_FAULTS] : []),
);
const hasOnlyMachineFaults = values.only !== undefined && onlyFaults.length === 0;
const faultOptions = {
  ...(values.faults && { maxFaults: Number(values.faults) }),
  ...(values.proxies && { proxies: Number(values.proxies) }),
  ...(values.only && { only: onlyFaults.map(parseFault) }),
  ...(values.against && { bin: join(resolve(values.against), 'packages/server/bin/understudy.mjs') }),
};
if (Object.keys(faultOptions).length > 0 && (acts !== undefined || values.workload !== 'lists'))
  throw new Error('--faults, --only, --proxies and --against cannot be combined with --acts or --workload');
if (values.proxies && (values['one-machine'] || !ServiceCluster.isSupported()))
  throw new Error('--proxies needs member services');
mkdirSync(values.report, { recursive: true });
if (values.workload === 'pgbench') {
  const report = await runPgbench({ ...options, modes: PGBENCH_MODES.filter(mode => mode === (values.mode ?? mode)) });
  writeReport(report, report.clean);
} else if (values.workload === 'orms') {
  const report = await runOrms({ ...options, driverFilter: values.driver });
  writeReport(report, report.clean);
} else if (hasOnlyMachineFaults) {
  const wholeMachines = await runOnWholeMachines(values.faults === undefined && values.minutes === undefined);
  writeReport({ wholeMachines }, wholeMachines.problems.length === 0);
} else {
  const report = acts
    ? await runDbaActions({ ...options, acts })
    : await runChaos({
        ...options,
        ...faultOptions,
        scope: !values['one-machine'] && ServiceCluster.isSupported() ? 'machines' : 'one-machine',
        logDirectory: join(values.report, 'cluster-logs'),
      });
  const { appends: _, marks: __, ...summary } = report;
  writeFileSync(join(values.report, 'report.html'), renderReportPage(report));
  const wholeMachines = machineFaults.length > 0 ? await runOnWholeMachines(true) : undefined;
  const clean = report.clean && !wholeMachines?.problems.length;
  writeReport({ ...summary, wholeMachines, clean }, clean);
}

function runOnWholeMachines(isOneRound: boolean): Promise<WholeMachineReport> {
  const plan = isOneRound
    ? planWholeMachineFaults(Number.POSITIVE_INFINITY).take(machineFaults.length)
    : planWholeMachineFaults(options.durationMs).take(faultOptions.maxFaults ?? Number.POSITIVE_INFINITY);
  return runWholeMachineFaults(plan, { bin: faultOptions.bin, onLine: options.onLine });
}

/** Yields rounds of the selected faults, shuffled by the seed, until the time since the first one is up. */
function* planWholeMachineFaults(durationMs: number): Generator<WholeMachineFault, void> {
  const [random, endMs] = [mulberry32(options.seed), performance.now() + durationMs];
  for (;;)
    for (const fault of shuffled(machineFaults, random)) {
      if (performance.now() > endMs) return;
      yield fault;
    }
}

function parseFault(name: string): Fault {
  const fault = FAULTS.find(candidate => candidate === name);
  const known = [...FAULTS, ...Object.keys(WHOLE_MACHINE_FAULTS)];
  if (fault === undefined) throw new Error(`${name} is not one of the faults: ${known.join(', ')}`);
  return fault;
}

function writeReport(summary: object, clean: boolean): void {
  const text = `${JSON.stringify(summary, null, 2)}\n`;
  writeFileSync(join(values.report, 'report.json'), text);
  process.stdout.write(text);
  process.stderr.write(`${clean ? 'clean' : 'NOT CLEAN'}; see ${values.report}\n`);
  process.exitCode = clean ? 0 : 1;
}
