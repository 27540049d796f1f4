import { describe, expect, it } from 'vitest';
import { calmAt, hear } from '../../src/failover/index.ts';
import { healthy, NOW, replica, RULE, spec, streaming, type ViewParts, viewOf } from './view-builder.ts';

const calm = (parts: Partial<ViewParts>): bigint | null => calmAt(viewOf({ self: 'n1', reports: healthy(), ...parts }), NOW);

describe('idle detection', () => {
  it('reports idle when all members are healthy and have replayed all WAL', () => {
    expect(calm({})).toBe(1000n);
  });

  it.each<[string, Partial<ViewParts>]>([
    ['a replica is behind', { reports: healthy({ n3: streaming('n3', { replayLsn: 900n }) }) }],
    ['a replica does not stream', { reports: healthy({ n3: replica() }) }],
    ['a member is silent', { silentMs: { n3: 1100 } }],
    ['a report of the primary is overdue', { self: 'n2', silentMs: { n1: 500 } }],
    ['a term is asked for', { state: { proposal: { term: 8, by: 'n2', trigger: 'primary-lost', atMs: 0, noticedMs: 0 } } }],
    ['the primary leads by its lease', { state: { rule: { ...RULE, cohort: [], acks: 0 } } }],
    [
      'the primary is alone, and would find its lease over when a replica is added',
      { state: { rule: { ...RULE, cohort: [], acks: 0 }, members: { n1: spec('n1') } } },
    ],
  ])('does not report idle when %s', (_, parts) => {
    expect(calm(parts)).toBeNull();
  });

  it('does not count an announced idle delay as silence', () => {
    const heard = hear(undefined, { ...healthy()[0]!, restMs: 1000 }, NOW, { leaseMs: 1000, storeBackAtMs: 0 });
    expect(heard).toMatchObject({ heardAtMs: NOW + 1000, takesPartAtMs: NOW + 1000 });
  });
});
