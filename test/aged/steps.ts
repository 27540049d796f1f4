// The operations of the aged-cluster test, and the sequence that a seed gives.

import { SeededRandom } from '../../packages/core/test/sim/random.ts';

/** The operations, each with its relative frequency. */
const WEIGHTS = {
  switchover: 4,
  'kill-primary': 1,
  /** The replicas stop receiving WAL shortly before, so the primary has commits that nobody else has. */
  'kill-primary-ahead': 2,
  /** The same, but all its processes are suspended instead of killed. */
  'freeze-primary-ahead': 2,
  'kill-replica': 1,
  'kill-agent': 1,
  'kill-supervisor': 1,
  'restart-replica': 1,
  'restart-all': 1,
  'add-replica': 2,
  'remove-replica': 2,
  restore: 1,
  /** Restores the stopped cluster. At the next start, the agent of the member that has the data is suspended. */
  'restore-late-agent': 1,
  fork: 1,
  'down-up': 2,
} as const;

export type Operation = keyof typeof WEIGHTS;

export interface Step {
  readonly operation: Operation;
  /** Selects the member or the earlier point in time, modulo the number of candidates. */
  readonly choice: number;
}

export const INITIAL_REPLICAS = 2;
const MAX_REPLICAS = 3;

/** Returns the steps of a seed. A shorter sequence is a prefix of a longer one. One replica always remains. */
export function generateSteps(seed: number, count: number): Step[] {
  const random = new SeededRandom(seed, 0);
  const operations = Object.entries(WEIGHTS).flatMap(([name, weight]) =>
    Array<Operation>(weight).fill(name as Operation),
  );
  const steps: Step[] = [];
  for (let replicas = INITIAL_REPLICAS; steps.length < count;) {
    const operation = random.pick(operations);
    const after = replicas + Number(operation === 'add-replica') - Number(operation === 'remove-replica');
    if (after < 1 || after > MAX_REPLICAS) continue;
    // `restart` refuses to stop the only replica.
    if (operation.startsWith('restart') && replicas === 1) continue;
    replicas = after;
    steps.push({ operation, choice: random.int(0, 999) });
  }
  return steps;
}
