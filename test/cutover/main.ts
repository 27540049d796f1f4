// Runs the cutover test for one or more seeds. It exits with 1 if any outcome is wrong.
//
//     npm run check -- cutover [--seed N] [--seeds N] [--parallel N] [--against CHECKOUT]

import { join, resolve } from 'node:path';
import { parseArgs } from 'node:util';
import { UNDERSTUDY_BIN } from '../support/cluster.ts';
import { runScenario } from './run.ts';
import { formatScenario, generateScenario } from './scenario.ts';

const { values } = parseArgs({
  options: {
    seed: { type: 'string', default: '1' },
    seeds: { type: 'string', default: '1' },
    parallel: { type: 'string', default: '1' },
    against: { type: 'string' },
  },
});

const print = (text: string): void => void process.stdout.write(`${text}\n`);

function parseCount(option: 'seed' | 'seeds' | 'parallel'): number {
  if (/^[1-9]\d*$/.test(values[option])) return Number(values[option]);
  process.stderr.write(`--${option} takes a number\n`);
  process.exit(2);
}

const [firstSeed, parallel] = [parseCount('seed'), parseCount('parallel')];
const seeds = Array.from({ length: parseCount('seeds') }, (_, i) => firstSeed + i);
const bin = values.against ? join(resolve(values.against), 'packages/server/bin/understudy.mjs') : UNDERSTUDY_BIN;
const interrupt = new AbortController();
for (const signal of ['SIGINT', 'SIGTERM']) process.on(signal, () => interrupt.abort());
const counts = { cutover: 0, refused: 0 };
const failed: number[] = [];

async function runSeed(seed: number): Promise<void> {
  const scenario = generateScenario(seed);
  const title = `seed ${seed} (${formatScenario(scenario)})`;
  try {
    const outcome = await runScenario(scenario, bin);
    counts[outcome.kind] += 1;
    print(`${title}: ${outcome.kind === 'cutover' ? 'cut over' : `refused\n  ${outcome.reason}`}`);
  } catch (error) {
    failed.push(seed);
    print(`${title}: FAILED\n${(error as Error).message.replaceAll(/^/gm, '  ')}`);
  }
}

const pending = seeds.values();
await Promise.all(
  Array.from({ length: parallel }, async () => {
    for (const seed of pending) if (!interrupt.signal.aborted) await runSeed(seed);
  }),
);
const passed = counts.cutover + counts.refused;
print(
  `${passed} of ${seeds.length} seeds passed, with ${counts.cutover} cutovers and ${counts.refused} refusals${failed.length > 0 ? `; failed: ${failed}` : ''}`,
);
process.exit(passed === seeds.length ? 0 : 1);
