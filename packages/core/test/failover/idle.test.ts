import { describe, expect, it } from 'vitest';
import { getLsnIfClusterIdle, updateObservedMember } from '../../src/failover/index.ts';
import {
  buildView,
  DEFAULT_RULE,
  healthyReports,
  memberSpec,
  NOW_MS,
  replica,
  streaming,
  type ViewParts,
} from './view-builder.ts';

const idleLsn = (parts: Partial<ViewParts>): bigint | null =>
  getLsnIfClusterIdle(buildView({ self: 'n1', reports: healthyReports(), ...parts }), NOW_MS);

describe('idle detection', () => {
  it('reports idle when all members are healthy and have replayed all WAL', () => {
    expect(idleLsn({})).toBe(1000n);
  });

  it.each<[string, Partial<ViewParts>]>([
    ['a replica is behind', { reports: healthyReports({ n3: streaming('n3', { replayLsn: 900n }) }) }],
    ['a replica does not stream', { reports: healthyReports({ n3: replica() }) }],
    ['a member is unresponsive', { silentMs: { n3: 1100 } }],
    ['a report of the primary is overdue', { self: 'n2', silentMs: { n1: 500 } }],
    [
      'a term is proposed',
      { state: { proposal: { term: 8, by: 'n2', trigger: 'primary-lost', atMs: 0, noticedMs: 0 } } },
    ],
    ['the primary relies on its lease', { state: { rule: { ...DEFAULT_RULE, cohort: [], acks: 0 } } }],
    [
      'the primary is alone, and its lease would have expired when a replica is added',
      { state: { rule: { ...DEFAULT_RULE, cohort: [], acks: 0 }, members: { n1: memberSpec('n1') } } },
    ],
  ])('does not report idle when %s', (_, parts) => {
    expect(idleLsn(parts)).toBeNull();
  });

  it('does not count an announced idle delay as silence', () => {
    const member = updateObservedMember(undefined, { ...healthyReports()[0]!, idleExtensionMs: 1000 }, NOW_MS, {
      leaseMs: 1000,
      storeReconnectedAtMs: 0,
    });
    expect(member).toMatchObject({ lastSeenAtMs: NOW_MS + 1000, lastTwoWayContactAtMs: NOW_MS + 1000 });
  });
});
