// Runs the failover measurements and publishes their results. Shared by the single-machine and multi-machine benchmarks.

import { spawnSync } from 'node:child_process';
import { resolve } from 'node:path';
import { BIN } from '../../test/support/cluster.ts';
import { publish, type Section } from '../lib/publish.ts';
import type { Contender } from './contender.ts';
import { type Measurement, measure } from './measure.ts';
import { tables } from './table.ts';

/** Measures one contender and logs each round as it ends. */
export async function measured<F extends string>(contender: Contender<F>, faults: readonly F[], rounds: number): Promise<Measurement> {
  note(`${contender.name}: starting`);
  return await measure(contender, {
    faults,
    rounds,
    onRound: (name, { fault, outageMs, phases }) => {
      const steps = Object.entries(phases).map(([step, ms]) => `${step} ${Math.round(ms)}`);
      note(`${name}, ${fault}: ${Math.round(outageMs)} ms${steps.length > 0 ? ` (${steps.join('; ')})` : ''}`);
    },
  });
}

const ROUNDS_A_TURN = 3;

/** Measures this build, alternating with the build in the checkout `against` if given. Each turn uses a new cluster, because two running at once would disturb each other. */
export async function measuredBuilds<F extends string>(
  Build: new (name: string, bin: string) => Contender<F>,
  against: string | undefined,
  faults: readonly F[],
  rounds: number,
): Promise<Measurement[]> {
  const own = new Build('Understudy', BIN);
  if (against === undefined) return [await measured(own, faults, rounds)];
  const builds = [own, new Build('the other build', resolve(against, 'packages/server/bin/understudy.mjs'))];
  const turns: Measurement[] = [];
  for (let left = rounds; left > 0; left -= ROUNDS_A_TURN)
    for (const build of builds) turns.push(await measured(build, faults, Math.min(left, ROUNDS_A_TURN)));
  return builds.map(({ name }) => turns.filter(({ contender }) => contender === name).reduce(together));
}

const sum = (a: number | null, b: number | null): number | null => (a === null || b === null ? null : a + b);

const together = (a: Measurement, b: Measurement): Measurement => ({
  contender: a.contender,
  rounds: [...a.rounds, ...b.rounds],
  acknowledged: a.acknowledged + b.acknowledged,
  lost: sum(a.lost, b.lost),
  lostPastTheRouter: sum(a.lostPastTheRouter, b.lostPastTheRouter),
});

/** Writes the raw rounds and the tables to a directory, and prints the tables. `faults` maps each fault to its description. */
export function report(
  directory: string,
  section: Section,
  measurements: readonly Measurement[],
  faults: Readonly<Record<string, string>>,
): void {
  const words = tables(measurements, faults);
  publish(directory, section, { measurements }, words);
  process.stdout.write(words);
}

export function has(program: string): boolean {
  return spawnSync('sh', ['-c', `command -v ${program}`]).status === 0;
}

export function note(line: string): void {
  process.stderr.write(`${line}\n`);
}
