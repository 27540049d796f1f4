// Runs the aged-cluster test for one or more seeds. It exits with 1 if any run differs from the model.
//
//     npm run check -- aged [--seed N] [--seeds N] [--steps 30] [--postgres MAJOR] [--provider P] [--parallel N]
//                           [--restore-every 5] [--against CHECKOUT] [--skip CHECK,…] [--verbose]

import { join, resolve } from 'node:path';
import { parseArgs } from 'node:util';
import { findOrInstallPostgres } from '../../packages/server/src/provision/binaries.ts';
import { UNDERSTUDY_BIN } from '../support/cluster.ts';
import { findPrograms } from '../support/requirements.ts';
import { CHECKS, runAgedCluster } from './run.ts';
import { generateSteps } from './steps.ts';

const { values } = parseArgs({
  options: {
    seed: { type: 'string', default: '1' },
    seeds: { type: 'string', default: '1' },
    steps: { type: 'string', default: '30' },
    postgres: { type: 'string' },
    provider: { type: 'string', default: 'embedded' },
    parallel: { type: 'string', default: '1' },
    'restore-every': { type: 'string', default: '5' },
    against: { type: 'string' },
    skip: { type: 'string' },
    verbose: { type: 'boolean', default: false },
  },
});

const print = (text: string): void => void process.stdout.write(`${text}\n`);

function exitWithUsage(message: string): never {
  process.stderr.write(`${message}\n`);
  process.exit(2);
}

function parseCount(option: 'seed' | 'seeds' | 'steps' | 'postgres' | 'parallel' | 'restore-every'): number {
  return /^[1-9]\d*$/.test(values[option] ?? '') ? Number(values[option]) : exitWithUsage(`--${option} takes a number`);
}

function parseName<T extends string>(option: string, text: string, names: readonly T[]): T {
  return names.find(name => name === text) ?? exitWithUsage(`--${option} takes ${names.join(', ')}`);
}

const [firstSeed, stepCount, parallel] = [parseCount('seed'), parseCount('steps'), parseCount('parallel')];
const seeds = Array.from({ length: parseCount('seeds') }, (_, i) => firstSeed + i);
const provider = parseName('provider', values.provider, ['embedded', 'system', 'conda']);
const postgresMajor = values.postgres === undefined ? null : parseCount('postgres');
const interrupt = new AbortController();
for (const signal of ['SIGINT', 'SIGTERM']) process.on(signal, () => interrupt.abort());
const options = {
  signal: interrupt.signal,
  bin: values.against ? join(resolve(values.against), 'packages/server/bin/understudy.mjs') : UNDERSTUDY_BIN,
  skip: values.skip?.split(',').map(name => parseName('skip', name, CHECKS)) ?? [],
  consumer: findPrograms('pg_recvlogical').length > 0 ? 'pg_recvlogical' : 'pg',
  restoreEvery: parseCount('restore-every'),
  provider,
  installation: await findOrInstallPostgres({ provider, postgresMajor, binDir: null }),
} as const;

async function runSeed(seed: number): Promise<boolean> {
  const steps = generateSteps(seed, stepCount);
  const startMs = performance.now();
  const log = (line: string): void => (values.verbose ? print(`seed ${seed}: ${line}`) : undefined);
  const failure = await runAgedCluster({ ...options, steps, usesFailoverSlot: seed % 2 === 1, log });
  if (failure === null) {
    print(`seed ${seed}: passed in ${Math.round((performance.now() - startMs) / 1000)} s`);
    return true;
  }
  const performed = steps.slice(0, failure.step).map(({ operation }) => operation);
  print(`seed ${seed}: FAILED after step ${failure.step}: ${['up', ...performed].join(', ')}`);
  for (const difference of failure.differences) print(`  ${difference}`);
  print(`  logs: ${failure.directory}`);
  return false;
}

print(`PostgreSQL ${options.installation.provider.version.text} (${provider}), consumer: ${options.consumer}`);
const pending = seeds.values();
const failed: number[] = [];
await Promise.all(
  Array.from({ length: parallel }, async () => {
    for (const seed of pending) if (interrupt.signal.aborted || !(await runSeed(seed))) failed.push(seed);
  }),
);
print(
  `${seeds.length - failed.length} of ${seeds.length} seeds passed${failed.length > 0 ? `; failed: ${failed}` : ''}`,
);
process.exit(failed.length === 0 ? 0 : 1);
