import { describe, expect, it } from 'vitest';
import type { MemberReport, PeerReachability } from '../../../src/cluster/index.ts';
import { decideNextActions, selectPeersToProbe } from '../../../src/failover/index.ts';
import {
  buildView,
  DEFAULT_RULE,
  healthyReports,
  NOW_MS,
  primary,
  replica,
  report,
  streaming,
  type ViewParts,
} from '../view-builder.ts';

const LOST: PeerReachability = { silentMs: 700, reached: ['n2', 'n3'], refused: [], lost: ['n1'] };
const REFUSED: PeerReachability = { silentMs: 100, reached: [], refused: ['n1'], lost: [] };

const [HEALTHY_PRIMARY] = healthyReports() as [MemberReport];
const streamingWith = (id: string, sight: PeerReachability): MemberReport => report(id, streaming(id), { sight });
const disconnectedWith = (id: string, sight: PeerReachability): MemberReport =>
  report(id, replica({ followsAs: `${id}_t7` }), { sight });
const BOTH = [streamingWith('n2', LOST), streamingWith('n3', LOST)];

const isReplaced = (replicas: readonly MemberReport[], parts: Partial<ViewParts> = {}, n1 = HEALTHY_PRIMARY): boolean =>
  decideNextActions(
    buildView({ self: 'n2', reports: [n1, ...replicas], silentMs: { n1: 700 }, ...parts }),
    NOW_MS,
  ).some(({ action }) => action.kind === 'change-store' && action.nextState.proposal?.term === 8);

describe('a primary that has missed a report while its lease is still valid', () => {
  it('is probed by its replicas', () => {
    const probed = (n1: number): readonly string[] =>
      selectPeersToProbe(buildView({ self: 'n2', reports: healthyReports(), silentMs: { n1 } }), 0, NOW_MS);
    expect([probed(300), probed(400)]).toEqual([[], ['n1', 'n3']]);
  });

  it('is replaced when its machine does not respond', () => {
    expect(isReplaced(BOTH)).toBe(true);
  });

  it('is replaced when its port is closed and its streams have ended', () => {
    expect(isReplaced([disconnectedWith('n2', REFUSED), disconnectedWith('n3', REFUSED)])).toBe(true);
    expect(isReplaced([disconnectedWith('n2', REFUSED), streamingWith('n3', REFUSED)])).toBe(false);
  });

  it('stays while one replica reaches it, receives from it, or is unresponsive itself', () => {
    expect(isReplaced([BOTH[0]!, streamingWith('n3', { ...LOST, lost: [], reached: ['n1'] })])).toBe(false);
    expect(isReplaced([BOTH[0]!, streamingWith('n3', { ...LOST, silentMs: 50 })])).toBe(false);
    expect(isReplaced(BOTH, { silentMs: { n1: 700, n3: 1100 } })).toBe(false);
  });

  it('stays if a replica reaches no other member either, or lost the primary long before', () => {
    expect(isReplaced([BOTH[0]!, streamingWith('n3', { ...LOST, reached: [] })])).toBe(false);
    expect(isReplaced([BOTH[0]!, streamingWith('n3', { ...LOST, silentMs: 5000 })])).toBe(false);
  });

  it('stays if the store was unavailable', () => {
    expect(isReplaced(BOTH, { storeSyncedAtMs: NOW_MS - 600 })).toBe(false);
  });

  it('stays if it reported that it is stopping its server', () => {
    expect(isReplaced(BOTH, {}, report('n1', primary(), { operation: { kind: 'stopping' } }))).toBe(false);
  });

  it('stays if acks is 0', () => {
    expect(isReplaced(BOTH, { state: { rule: { ...DEFAULT_RULE, cohort: [], acks: 0 } } })).toBe(false);
  });
});
