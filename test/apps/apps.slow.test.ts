// The application suite: real stacks through the router, held to the targets in docs/applications.md.
//
//     npm run test:apps [-- [--stacks django,gitea] [--kills 20] [--seconds 6]]

import { mkdirSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { afterAll, beforeAll, describe, expect, it } from 'vitest';
import { useRelaxedTimeouts } from '../support/relaxed-timeouts.ts';
import { AIRFLOW, measureAirflow } from './airflow.ts';
import { type Measurement, measure } from './measure.ts';
import { counterError, describeStatements, formatTable, replaceTable, replicaShare, TARGETS } from './report.ts';
import { canInstall, condaVersion, install } from './software.ts';
import { STACKS, selectStacks } from './stacks/index.ts';

const PAGE = fileURLToPath(new URL('../../docs/applications.md', import.meta.url));
const REPORT_DIRECTORY = fileURLToPath(new URL('../../test-results/apps', import.meta.url));
const POSTGRESQL = { conda: 'postgresql' } as const;

const kills = Number(process.env['TEST_APPS_KILLS'] ?? 20);
const seconds = Number(process.env['TEST_APPS_SECONDS'] ?? 6);
const names = process.env['TEST_APPS_STACKS']?.split(',');
const stacks = selectStacks(names?.filter(name => name !== 'airflow'));

useRelaxedTimeouts();

describe.runIf(canInstall(POSTGRESQL))('applications', () => {
  const measurements = new Map<string, Measurement>();

  beforeAll(() => {
    mkdirSync(REPORT_DIRECTORY, { recursive: true });
    install(POSTGRESQL);
  });
  afterAll(() => {
    const command = `npm run test:apps -- --kills ${kills} --seconds ${seconds}`;
    const table = formatTable(measurements, command, condaVersion('postgresql', 'postgresql'));
    process.stdout.write(`\n${table}`);
    writeFileSync(join(REPORT_DIRECTORY, 'table.md'), table);
    if (measurements.size === STACKS.length) writeFileSync(PAGE, replaceTable(readFileSync(PAGE, 'utf8'), table));
  });

  for (const stack of stacks) {
    it.runIf(canInstall(stack.software))(`${stack.name} meets its targets`, async () => {
      install(stack.software);
      const measured = await measure(stack, { kills, durationMs: seconds * 1000, reportDirectory: REPORT_DIRECTORY });
      measurements.set(stack.describe(), measured);
      const details = join(REPORT_DIRECTORY, `${stack.name}.statements.txt`);
      writeFileSync(details, `${describeStatements(measured)}\n`);
      const outcomes = JSON.stringify({ kills: measured.kills, switchovers: measured.switchovers }, null, 2);
      writeFileSync(join(REPORT_DIRECTORY, `${stack.name}.failures.json`), outcomes);

      const see = `see ${details}`;
      expect.soft(counterError(measured), `error of the counters; ${see}`).toBeLessThanOrEqual(TARGETS.counterError);
      const limits = stack.limits ?? { replicaShare: TARGETS.replicaShare, failuresPerFault: 0 };
      expect.soft(replicaShare(measured), `share on replicas; ${see}`).toBeGreaterThanOrEqual(limits.replicaShare);
      // Only a write that meets a crash may fail.
      const { reads, writes } = measured.switchovers;
      for (const failures of [measured.kills.reads.failures, [...reads.failures, ...writes.failures]])
        expect
          .soft(failures.length, `failed requests: ${failures.slice(0, 5).join('; ')}`)
          .toBeLessThanOrEqual(limits.failuresPerFault * kills);
    });
  }

  it.runIf((names?.includes('airflow') ?? true) && canInstall(AIRFLOW))(
    "Airflow's scheduler completes its runs",
    async () => {
      install(AIRFLOW);
      const { cpuMicroseconds: cpu, readShare, statementShare } = await measureAirflow(REPORT_DIRECTORY);
      const percent = (share: number): string => `${Math.floor(share * 100)} %`;
      process.stdout.write(
        `Airflow ${condaVersion('airflow', 'apache-airflow-core')}: replicas ran ${percent(readShare)} of the reads and ${percent(statementShare)} of all statements. ` +
          `The primary's CPU for a run, routed / direct: ${(cpu.routed / cpu.direct).toFixed(2)} (${Math.round(cpu.routed)} / ${Math.round(cpu.direct)} µs).\n`,
      );
      expect.soft(readShare, 'share of reads on replicas').toBeGreaterThanOrEqual(0.75);
      expect.soft(statementShare, 'share of statements on replicas').toBeGreaterThanOrEqual(0.15);
    },
  );
});
