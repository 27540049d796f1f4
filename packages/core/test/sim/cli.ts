// The program behind `npm run check -- sim`. It runs a range of seeds, and prints a minimal fault list and trace for
// the first one that violates an invariant. Options: --seed N, --seeds COUNT, --mutation NAME, --trace, --keep-going,
// and --slow, which runs only the seeds in which actions are slow. Without --seed, the first seed is random.

import { randomInt } from 'node:crypto';
import { describeFault } from './faults.ts';
import { MUTATIONS } from './mutations.ts';
import { runScenario, runSeed, SLOW_SEED_INTERVAL, shrinkScenario } from './run.ts';

const args = process.argv.slice(2);
const option = (name: string): string | undefined => {
  const at = args.indexOf(`--${name}`);
  return at < 0 ? undefined : args[at + 1];
};

const mutationName = option('mutation');
const mutation = mutationName === undefined ? undefined : new MUTATIONS[mutationName]!();
const step = args.includes('--slow') ? SLOW_SEED_INTERVAL : 1;
const first = Math.ceil(Number(option('seed') ?? randomInt(1, 1e9)) / step) * step;
const count = Number(option('seeds') ?? (option('seed') === undefined ? 1000 : 1));
const startedMs = performance.now();
let [violations, failovers, acknowledgements, floors, virtualMs] = [0, 0, 0, 0, 0];

for (let seed = first; seed < first + count * step; seed += step) {
  const outcome = runSeed(seed, mutation, args.includes('--trace'));
  if (args.includes('--trace')) console.log(outcome.lines.join('\n'));
  failovers += outcome.failovers;
  acknowledgements += outcome.acknowledgements;
  floors += outcome.floors;
  virtualMs += outcome.virtualMs;
  if (outcome.violation === null) continue;
  violations++;
  console.log(`seed ${seed}: ${outcome.violation.message}`);
  console.log(`To repeat it: npm run check -- sim --seed ${seed}${mutation ? ` --mutation ${mutationName}` : ''}`);
  if (args.includes('--keep-going')) continue;
  const scenario = shrinkScenario(seed, mutation);
  console.log(scenario.faults.map(fault => `  ${describeFault(fault)}`).join('\n'));
  console.log(runScenario(scenario, mutation, true).lines.slice(-80).join('\n'));
  break;
}

const seconds = (performance.now() - startedMs) / 1000;
console.log(
  `${count} seeds from ${first}, ${violations} with a violation; ${failovers} elections, ${acknowledgements} acknowledged writes, ` +
    `${floors} floors of quorum reads, ${(virtualMs / 3_600_000).toFixed(1)} hours of virtual time in ${seconds.toFixed(1)} s (${(count / seconds).toFixed(0)} seeds/s)`,
);
process.exitCode = violations > 0 ? 1 : 0;
