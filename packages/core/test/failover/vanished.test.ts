import { describe, expect, it } from 'vitest';
import type { MemberReport, Sight } from '../../src/cluster/index.ts';
import { decide, lookoutFor } from '../../src/failover/index.ts';
import { healthy, NOW, primary, replica, report, RULE, streaming, type ViewParts, viewOf } from './view-builder.ts';

const LOST: Sight = { silentMs: 700, reached: ['n2', 'n3'], lost: ['n1'] };
const REFUSED: Sight = { silentMs: 100, reached: [], refused: ['n1'], lost: [] };

const [LEADING] = healthy() as [MemberReport];
const seeing = (id: string, sight: Sight): MemberReport => report(id, streaming(id), { sight });
const cut = (id: string, sight: Sight): MemberReport => report(id, replica({ followsAs: `${id}_t7` }), { sight });
const BOTH = [seeing('n2', LOST), seeing('n3', LOST)];

const isReplaced = (replicas: readonly MemberReport[], parts: Partial<ViewParts> = {}, n1 = LEADING): boolean =>
  decide(viewOf({ self: 'n2', reports: [n1, ...replicas], silentMs: { n1: 700 }, ...parts }), NOW).some(
    ({ action }) => action.kind === 'change-store' && action.next.proposal?.term === 8,
  );

describe('a primary that has missed a report while its lease is still valid', () => {
  it('is probed by its replicas', () => {
    const tried = (n1: number): readonly string[] => lookoutFor(viewOf({ self: 'n2', reports: healthy(), silentMs: { n1 } }), 0, NOW);
    expect([tried(300), tried(400)]).toEqual([[], ['n1', 'n3']]);
  });

  it('is replaced when its machine does not respond', () => {
    expect(isReplaced(BOTH)).toBe(true);
  });

  it('is replaced when its port is closed and its streams have ended', () => {
    expect(isReplaced([cut('n2', REFUSED), cut('n3', REFUSED)])).toBe(true);
    expect(isReplaced([cut('n2', REFUSED), seeing('n3', REFUSED)])).toBe(false);
  });

  it('stays while one replica reaches it, receives from it, or is unresponsive itself', () => {
    expect(isReplaced([BOTH[0]!, seeing('n3', { ...LOST, lost: [], reached: ['n1'] })])).toBe(false);
    expect(isReplaced([BOTH[0]!, seeing('n3', { ...LOST, silentMs: 50 })])).toBe(false);
    expect(isReplaced(BOTH, { silentMs: { n1: 700, n3: 1100 } })).toBe(false);
  });

  it('stays if a replica reaches no other member either, or lost the primary long before', () => {
    expect(isReplaced([BOTH[0]!, seeing('n3', { ...LOST, reached: [] })])).toBe(false);
    expect(isReplaced([BOTH[0]!, seeing('n3', { ...LOST, silentMs: 5000 })])).toBe(false);
  });

  it('stays if the store was unavailable', () => {
    expect(isReplaced(BOTH, { storeHeardAtMs: NOW - 600 })).toBe(false);
  });

  it('stays if it reported that it is stopping its server', () => {
    expect(isReplaced(BOTH, {}, report('n1', primary(), { operation: { kind: 'stopping' } }))).toBe(false);
  });

  it('stays if acks is 0', () => {
    expect(isReplaced(BOTH, { state: { rule: { ...RULE, cohort: [], acks: 0 } } })).toBe(false);
  });
});
