// Runs the random test of the archive's storage. It exits with 1 if a seed fails.
//
//     npm run check -- archive [--seed N] [--seeds 10] [--steps 6] [--parallel 1] [--only EVENT,…] [--against CHECKOUT]

import { randomInt } from 'node:crypto';
import { resolve } from 'node:path';
import { parseArgs } from 'node:util';
import { BUCKET_ENV } from '../../packages/archive/test/imitated-bucket.ts';
import { EVENTS, runScenario } from './scenario.ts';
import { loadArchiveCode } from './world.ts';

const { values } = parseArgs({
  options: {
    seed: { type: 'string' },
    seeds: { type: 'string' },
    steps: { type: 'string', default: '6' },
    parallel: { type: 'string', default: '1' },
    only: { type: 'string', default: EVENTS.join() },
    against: { type: 'string' },
  },
});
const print = (text: string): void => void process.stdout.write(`${text}\n`);

const choices = EVENTS.filter(event => values.only.split(',').includes(event));
const numbers = [values.seed ?? randomInt(1e9), values.seeds ?? (values.seed ? 1 : 10), values.steps, values.parallel];
const [firstSeed = 0, seedCount = 0, count = 0, parallel = 0] = numbers.map(Number);
if (choices.length !== values.only.split(',').length || !numbers.every(each => /^[1-9]\d*$/.test(String(each)))) {
  print(`--seed, --seeds, --steps and --parallel take a number, and --only takes some of ${EVENTS.join()}`);
  process.exit(2);
}

Object.assign(process.env, BUCKET_ENV);
const code = await loadArchiveCode(values.against && resolve(values.against));
const pending = Array.from({ length: seedCount }, (_, i) => firstSeed + i).values();
let failures = 0;

async function runSeed(seed: number): Promise<void> {
  const lines: string[] = [];
  try {
    await runScenario({ code, seed, steps: { count, choices }, log: line => lines.push(line) });
    print(`seed ${seed}: passed (${lines.join(', ')})`);
  } catch (error) {
    failures += 1;
    print(`seed ${seed}: FAILED (${lines.join(', ')})\n  ${(error as Error).message}`);
  }
}

await Promise.all(
  Array.from({ length: parallel }, async () => {
    for (const seed of pending) await runSeed(seed);
  }),
);
print(`${seedCount - failures} of ${seedCount} seeds passed`);
process.exit(failures === 0 ? 0 : 1);
