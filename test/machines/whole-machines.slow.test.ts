import { describe, expect, it } from 'vitest';
import { canRunWholeMachines, runWholeMachineFaults } from './whole-machine-run.ts';

describe.runIf(canRunWholeMachines())('three machines, each with a member, a proxy and an etcd node', () => {
  it('G2, G4: a primary that is replaced unawares gives no stale read and no repeated value', async () => {
    const report = await runWholeMachineFaults(['primary-machine-cut-off', 'failover-by-hand-without-etcd']);
    expect(report.problems).toEqual([]);
  }, 600_000);
});
