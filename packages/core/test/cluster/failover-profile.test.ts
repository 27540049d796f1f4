import { expect, it } from 'vitest';
import { parseSettings } from '../../src/schemas/index.ts';

it.each([
  [undefined, 'fast', { leaseMs: 1000, streamVetoMs: 1500 }],
  [undefined, 'tolerant', { leaseMs: 8000, streamVetoMs: 4000 }],
  [{ profile: 'fast' }, 'tolerant', { leaseMs: 1000, streamVetoMs: 1500 }],
  [{ profile: 'tolerant', leaseMs: '9000' }, 'fast', { leaseMs: 9000, streamVetoMs: 4000 }],
] as const)('the timings of %j where auto is %s', (failover, autoProfile, expected) =>
  expect(parseSettings({ failover }, autoProfile)).toMatchObject({ settings: { failover: expected } }),
);
