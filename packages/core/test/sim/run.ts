// Runs one simulation: derives a cluster and a fault schedule from a seed, injects the faults, ends them, and requires
// the cluster to recover.

import type { DurabilitySettings, MemberSpec } from '../../src/cluster/index.ts';
import { type Fault, generateFaults, generateStartFailure, healAllFaults, scheduleFaults } from './faults.ts';
import { InvariantViolation } from './invariants.ts';
import { type Mutation, NO_MUTATION } from './mutations.ts';
import { SeededRandom } from './random.ts';
import { SimWorld, type SimWorldOptions } from './world.ts';

const FAULT_PERIOD_MS = 10_000;
/** After all faults have ended, the cluster must be healthy within this time. */
const RECOVERY_TIMEOUT_MS = 60_000;
/** Actions are slow if the seed is a multiple of this. Such a run costs about twenty times as much as the others. */
export const SLOW_SEED_INTERVAL = 40;
const MAX_SLOWDOWN = 100;

export interface SimOutcome {
  readonly seed: number;
  readonly violation: { readonly code: string; readonly message: string } | null;
  readonly failovers: number;
  readonly acknowledgements: number;
  readonly floors: number;
  readonly virtualMs: number;
  readonly lines: readonly string[];
}

export interface SimScenario {
  readonly options: SimWorldOptions;
  readonly faults: readonly Fault[];
}

/** Derives the cluster configuration and the fault schedule from a seed. */
export function generateScenario(seed: number): SimScenario {
  const random = new SeededRandom(seed, 0);
  const members = random.pick([2, 3, 3, 3, 3, 4, 5, 7]);
  const async = random.chance(0.15);
  const durability: DurabilitySettings = {
    mode: async ? 'async' : 'quorum',
    acks: members > 3 && random.chance(0.4) ? 2 : 1,
    whenAlone: random.chance(0.75) ? 'continue' : 'block',
    // Derived from the seed, so that each seed keeps its schedule of faults.
    ...(seed % 3 === 0 && { whenAlone: 'block', isWhenAloneAuto: true }),
    acksFrom: random.chance(0.2) ? 'other-zones' : 'any-zone',
    maxLossBytes: 1 << 20,
  };
  const specs: Readonly<Record<string, Partial<MemberSpec>>> = random.chance(0.2)
    ? {
        [`n${random.int(2, members)}`]: random.pick([
          { nofailover: true },
          { nosync: true },
          { applyDelayMs: 3_600_000 },
          { priority: 200 },
          { follows: `n${random.int(1, members)}` },
        ]),
      }
    : {};
  const zoned = Object.fromEntries(
    Array.from({ length: members }, (_, i): [string, Partial<MemberSpec>] => {
      const id = `n${i + 1}`;
      return [id, { zone: random.pick(['east', 'west', 'west']), ...specs[id] }];
    }),
  );
  const options = { seed, members, durability, fromScratch: random.chance(0.1), specs: zoned };
  const faults = generateFaults(random, members, FAULT_PERIOD_MS);
  if (seed % SLOW_SEED_INTERVAL === 0)
    return {
      options: { ...options, slowdown: { min: random.pick([1, 1, 10, 50]), max: MAX_SLOWDOWN } },
      faults: random.chance(0.3) ? [generateStartFailure(random, members), ...faults] : faults,
    };
  if (!options.fromScratch || random.chance(0.5)) return { options, faults };
  const member = random.pick(Object.keys(zoned).filter(id => specs[id] === undefined));
  return { options: { ...options, restoredOn: { member, lateMs: random.pick([10, 300, 12_000]) } }, faults };
}

export function runScenario(
  { options, faults }: SimScenario,
  mutation: Mutation = NO_MUTATION,
  trace = false,
): SimOutcome {
  const world = new SimWorld({ ...options, mutation, trace });
  const outcome = (violation: SimOutcome['violation']): SimOutcome => ({
    seed: options.seed,
    violation,
    failovers: world.checks.failovers,
    acknowledgements: world.checks.acknowledgements,
    floors: world.checks.floors,
    virtualMs: world.now,
    lines: world.lines,
  });
  try {
    const isHealthy = (): boolean => world.findHealthProblem() === null;
    const timeoutMs = RECOVERY_TIMEOUT_MS * (options.slowdown?.max ?? 1);
    // Otherwise nearly all faults would be over before the slow servers have started.
    if (options.slowdown && !options.fromScratch) world.runUntil(isHealthy, timeoutMs);
    const startMs = options.fromScratch ? 0 : 1500;
    scheduleFaults(world, faults, world.now + startMs);
    world.run(startMs + (faults.at(-1)?.atMs ?? 0) + 3000);
    healAllFaults(world);
    if (!world.runUntil(isHealthy, timeoutMs))
      return outcome({
        code: 'L1',
        message: `L1: not healthy after ${timeoutMs} ms: ${world.findHealthProblem()}`,
      });
    const before = world.checks.acknowledgements;
    if (!world.runUntil(() => world.checks.acknowledgements > before, 5000))
      return outcome({ code: 'L1', message: 'L1: the cluster is healthy, but no write is acknowledged' });
    world.checks.atEnd();
    return outcome(null);
  } catch (error) {
    if (!(error instanceof InvariantViolation)) throw error;
    return outcome({ code: error.code, message: error.message });
  }
}

export function runSeed(seed: number, mutation: Mutation = NO_MUTATION, trace = false): SimOutcome {
  return runScenario(generateScenario(seed), mutation, trace);
}

/** Minimizes a failing scenario by removing faults for as long as the same invariant is still violated. */
export function shrinkScenario(seed: number, mutation: Mutation = NO_MUTATION): SimScenario {
  let scenario = generateScenario(seed);
  const { code } = runScenario(scenario, mutation).violation ?? { code: null };
  for (let i = 0; i < scenario.faults.length;) {
    const fewer = { ...scenario, faults: scenario.faults.toSpliced(i, 1) };
    if (runScenario(fewer, mutation).violation?.code === code) scenario = fewer;
    else i++;
  }
  return scenario;
}
