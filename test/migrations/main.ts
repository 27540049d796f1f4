// Runs random migrations under traffic, on the primary and through the router. It exits with 1 if it finds a problem.
//
//     npm run check -- migrations [--seed 1] [--rounds 10] [--pause-ms 400] [--only router]

import { parseArgs } from 'node:util';
import { TestCluster } from '../support/cluster.ts';
import { runMigrations } from './run.ts';

const { values } = parseArgs({
  options: {
    seed: { type: 'string', default: '1' },
    rounds: { type: 'string', default: '10' },
    'pause-ms': { type: 'string', default: '400' },
    only: { type: 'string' },
  },
});
const options = { seed: Number(values.seed), rounds: Number(values.rounds), maxPauseMs: Number(values['pause-ms']) };
if (!Object.values(options).every(value => Number.isInteger(value) && value > 0))
  throw new Error('--seed, --rounds and --pause-ms must be positive integers');
const targets = (['primary', 'router'] as const).filter(target => (values.only ?? target) === target);
if (targets.length === 0) throw new Error('--only must be primary or router');

const cluster = await TestCluster.start({ routing: { readsInTransactions: 'all' } });
try {
  for (const target of targets) {
    const { problems, reads } = await runMigrations(cluster, { ...options, target });
    const shares = Object.entries(reads).map(([name, n]) => `${name}: ${n.onReplicas} of ${n.all} reads on replicas`);
    process.stdout.write(`${[`${target}: ${problems.length} problems`, ...problems, ...shares].join('\n  ')}\n`);
    if (problems.length > 0) process.exitCode = 1;
  }
} finally {
  await cluster.destroy();
}
