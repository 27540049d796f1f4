import { expect, it } from 'vitest';
import { toFailoverConfig } from '../../src/cluster/index.ts';
import { parseSettings } from '../../src/schemas/index.ts';

it.each([
  [undefined, 'fast', [1000, 250, 1500, 5000]],
  [undefined, 'tolerant', [8000, 250, 4000, 10_000]],
  [{ profile: 'fast' }, 'tolerant', [1000, 250, 1500, 5000]],
  [{ profile: 'tolerant', leaseMs: '500' }, 'fast', [500, 125, 1500, 5000]],
  [{ leaseMs: 30_000 }, 'fast', [30_000, 250, 15_000, 37_500]],
] as const)('the timings of %j where auto is %s', (failover, autoProfile, expected) => {
  const result = parseSettings({ failover }, autoProfile);
  const [leaseMs, heartbeatMs, streamVetoMs, replicaTimeoutMs] = expected;
  expect(result.ok && toFailoverConfig(result.settings.failover)).toMatchObject({
    leaseMs,
    heartbeatMs,
    streamVetoMs,
    replicaTimeoutMs,
  });
});
