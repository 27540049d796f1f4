// Repeated faults of the primary, for the pgbench and ORM runs.

import type { Cluster } from '../support/cluster.ts';
import { type Fault, inflict, mulberry32, shuffled } from './faults.ts';

/** The faults of one round of the plan, which are shuffled by the seed. */
const BLOWS: readonly Fault[] = [
  ...Array<Fault>(4).fill('kill-postmaster'),
  'kill-agent-and-postgres',
  'stop-all-of-primary',
  'switchover',
];

/** No fault starts this close to the end of the load, because the clients might not encounter it. */
export const LAST_BLOW_MS = 8_000;

export function* planStrikes(seed: number): Generator<Fault, never> {
  const random = mulberry32(seed);
  for (;;) yield* shuffled(BLOWS, random);
}

/** Injects faults one at a time, each when the cluster is healthy again, until `isOver` returns true. Returns the faults that were injected. */
export async function strike(
  cluster: Cluster,
  blows: Iterator<Fault>,
  isOver: () => boolean,
  onLine: (line: string) => void,
): Promise<readonly Fault[]> {
  const inflicted: Fault[] = [];
  for (;;) {
    const status = await cluster.whenHealthy();
    if (isOver()) return inflicted;
    const blow = blows.next().value as Fault;
    const atMs = performance.now();
    await inflict([blow], cluster, status);
    await cluster.whenStatus('another term', s => s.term > status.term || performance.now() - atMs > LAST_BLOW_MS);
    const { term } = await cluster.whenHealthy();
    inflicted.push(blow);
    onLine(`${blow}, healthy again after ${Math.round(performance.now() - atMs)} ms, term ${term}`);
  }
}
