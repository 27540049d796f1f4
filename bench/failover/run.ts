// Runs the failover measurements and publishes their results. Shared by the single-machine and multi-machine
// benchmarks.

import { spawnSync } from 'node:child_process';
import { resolve } from 'node:path';
import { UNDERSTUDY_BIN } from '../../test/support/cluster.ts';
import { publishResults, type Section } from '../lib/publish.ts';
import type { Contender } from './contender.ts';
import { type FailoverMeasurement, measureFailovers } from './measure.ts';
import { formatFailoverTables } from './table.ts';

/** Measures one contender and logs each round as it ends. */
export async function measureContender<F extends string>(
  contender: Contender<F>,
  faults: readonly F[],
  rounds: number,
): Promise<FailoverMeasurement> {
  logProgress(`${contender.name}: starting`);
  return await measureFailovers(contender, {
    faults,
    rounds,
    onRound: (name, { fault, outageMs, phases }) => {
      const steps = Object.entries(phases).map(([step, ms]) => `${step} ${Math.round(ms)}`);
      logProgress(`${name}, ${fault}: ${Math.round(outageMs)} ms${steps.length > 0 ? ` (${steps.join('; ')})` : ''}`);
    },
  });
}

const ROUNDS_PER_TURN = 3;

/**
 * Measures this build, alternating with the build in the checkout `against` if given. Each turn uses a new cluster,
 * because two running at once would disturb each other.
 */
export async function measureBuilds<F extends string>(
  Build: new (name: string, bin: string) => Contender<F>,
  against: string | undefined,
  faults: readonly F[],
  rounds: number,
): Promise<FailoverMeasurement[]> {
  const thisBuild = new Build('Understudy', UNDERSTUDY_BIN);
  if (against === undefined) return [await measureContender(thisBuild, faults, rounds)];
  const builds = [thisBuild, new Build('the other build', resolve(against, 'packages/server/bin/understudy.mjs'))];
  const turns: FailoverMeasurement[] = [];
  for (let left = rounds; left > 0; left -= ROUNDS_PER_TURN)
    for (const build of builds) turns.push(await measureContender(build, faults, Math.min(left, ROUNDS_PER_TURN)));
  return builds.map(({ name }) => turns.filter(({ contender }) => contender === name).reduce(mergeMeasurements));
}

const sum = (a: number | null, b: number | null): number | null => (a === null || b === null ? null : a + b);

const mergeMeasurements = (a: FailoverMeasurement, b: FailoverMeasurement): FailoverMeasurement => ({
  contender: a.contender,
  rounds: [...a.rounds, ...b.rounds],
  acknowledged: a.acknowledged + b.acknowledged,
  lost: sum(a.lost, b.lost),
  lostPastTheRouter: sum(a.lostPastTheRouter, b.lostPastTheRouter),
});

/**
 * Writes the raw rounds and the tables to a directory, and prints the tables. `faults` maps each fault to its
 * description.
 */
export function reportResults(
  directory: string,
  section: Section,
  measurements: readonly FailoverMeasurement[],
  faults: Readonly<Record<string, string>>,
): void {
  const markdown = formatFailoverTables(measurements, faults);
  publishResults(directory, section, { measurements }, markdown);
  process.stdout.write(markdown);
}

export function isInstalled(program: string): boolean {
  return spawnSync('sh', ['-c', `command -v ${program}`]).status === 0;
}

export function logProgress(line: string): void {
  process.stderr.write(`${line}\n`);
}
