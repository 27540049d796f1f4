// Repeated faults of the primary, for the pgbench and ORM runs.

import type { TestCluster } from '../support/cluster.ts';
import { type Fault, injectFaults, mulberry32, shuffled } from './faults.ts';

/** The faults of one round of the plan, which are shuffled by the seed. */
const PRIMARY_FAULTS: readonly Fault[] = [
  ...Array<Fault>(4).fill('kill-postmaster'),
  'kill-agent-and-postgres',
  'stop-all-of-primary',
  'switchover',
];

/** No fault starts this close to the end of the load, because the clients might not encounter it. */
export const LAST_FAULT_MARGIN_MS = 8_000;

export function* planPrimaryFaults(seed: number): Generator<Fault, never> {
  const random = mulberry32(seed);
  for (;;) yield* shuffled(PRIMARY_FAULTS, random);
}

/**
 * Injects faults one at a time, each when the cluster is healthy again, until `isOver` returns true. Returns the faults
 * that were injected.
 */
export async function injectPrimaryFaults(
  cluster: TestCluster,
  faults: Iterator<Fault>,
  isOver: () => boolean,
  onLine: (line: string) => void,
): Promise<readonly Fault[]> {
  const injected: Fault[] = [];
  for (;;) {
    const status = await cluster.waitUntilHealthy();
    if (isOver()) return injected;
    const fault = faults.next().value as Fault;
    const atMs = performance.now();
    await injectFaults([fault], cluster, status);
    await cluster.waitForStatus(
      'another term',
      s => s.term > status.term || performance.now() - atMs > LAST_FAULT_MARGIN_MS,
    );
    const { term } = await cluster.waitUntilHealthy();
    injected.push(fault);
    onLine(`${fault}, healthy again after ${Math.round(performance.now() - atMs)} ms, term ${term}`);
  }
}
