import { describe, expect, it } from 'vitest';
import type { ReplicaServerReport } from '../../../src/cluster/index.ts';
import { type AgentAction, decideNextActions, resolveCascadeUpstream } from '../../../src/failover/index.ts';
import {
  buildView,
  DEFAULT_RULE,
  healthyReports,
  memberSpec,
  NOW_MS,
  primary,
  replica,
  report,
  streaming,
  type ViewParts,
} from '../view-builder.ts';

const actions = (parts: ViewParts): readonly AgentAction[] =>
  decideNextActions(buildView(parts), NOW_MS).map(({ action }) => action);

const members = {
  n1: memberSpec('n1'),
  n2: memberSpec('n2'),
  n3: memberSpec('n3'),
  n4: memberSpec('n4', { follows: 'n2' }),
};
const VIA = 'n4_t7_from_n2';

const from = (applicationName: string, change: Partial<ReplicaServerReport> = {}): ReplicaServerReport =>
  replica({
    followsAs: applicationName,
    receiver: { applicationName, streaming: true, lastMessageAgeMs: 100 },
    ...change,
  });

/** Returns the actions of n4, which is configured to follow n2. `parts.n2` overrides the upstream's server. */
function cascadeActions(
  n4: ReplicaServerReport,
  parts: Partial<ViewParts> & { readonly n2?: ReplicaServerReport } = {},
): readonly AgentAction[] {
  const { n2 = streaming('n2'), ...rest } = parts;
  const reports = [...healthyReports({ n2 }), report('n4', n4)];
  return actions({ self: 'n4', reports, ...rest, state: { members, ...rest.state } });
}

const LONG_AGO = { cascade: { upstreamStreamedAtMs: NOW_MS - 6000, followingSinceMs: NOW_MS - 60_000 } };

describe('a cascading replica', () => {
  it('follows its upstream under a name that never counts as an acknowledgement', () => {
    expect(cascadeActions(replica())).toMatchObject([
      { kind: 'follow', from: 'n2', host: 'n2.test', applicationName: VIA, slot: 'understudy_n4' },
    ]);
    expect(cascadeActions(from(VIA))).toEqual([]);
  });

  it('waits briefly for an upstream that does not stream in this term yet, then follows the primary', () => {
    const n2 = from('n2_t6');
    expect(cascadeActions(replica(), { n2 })).toEqual([]);
    expect(cascadeActions(replica(), { n2, local: LONG_AGO })).toMatchObject([
      { kind: 'follow', from: 'n1', applicationName: 'n4_t7' },
    ]);
  });

  it('falls back to the primary when its upstream is down or sends no WAL', () => {
    const notServed = { local: { lastStreamedAtMs: { n4: NOW_MS - 6000 } } };
    expect(cascadeActions(from(VIA), { n2: replica(), local: LONG_AGO })).toMatchObject([{ kind: 'isolate' }]);
    expect(cascadeActions(replica({ followsAs: VIA }), notServed)).toMatchObject([{ kind: 'isolate' }]);
    expect(cascadeActions(replica({ followsAs: VIA }), { local: { lastStreamedAtMs: { n4: NOW_MS - 1000 } } })).toEqual(
      [],
    );
  });

  it('keeps its upstream while there is no live primary to fall back to', () => {
    expect(
      cascadeActions(from(VIA), {
        n2: replica(),
        local: LONG_AGO,
        silentMs: { n1: 5000 },
        storeSyncedAtMs: NOW_MS - 5000,
      }),
    ).toEqual([]);
  });

  it('clones its upstream while that streams, and the primary otherwise or after failed attempts', () => {
    const cloneActions = (parts: Partial<ViewParts> = {}, n2 = streaming('n2')) =>
      actions({
        self: 'n4',
        reports: [...healthyReports({ n2 }), report('n4', { kind: 'absent' })],
        ...parts,
        state: { members, ...parts.state },
      });
    expect(cloneActions()).toMatchObject([{ kind: 'clone', from: 'n2', host: 'n2.test', port: 5432 }]);
    const fromPrimary = [{ kind: 'clone', from: 'n1', host: 'n1.test', port: 5432 }];
    expect(cloneActions({}, replica())).toMatchObject(fromPrimary);
    expect(cloneActions({ silentMs: { n2: 5000 } })).toMatchObject(fromPrimary);
    expect(
      cloneActions({ state: { members: { ...members, n2: memberSpec('n2', { applyDelayMs: 1000 }) } } }),
    ).toMatchObject(fromPrimary);
    const failed = { attempts: 2, lastAttemptAtMs: NOW_MS - 60_000 } as const;
    expect(cloneActions({ local: { repair: failed } })).toMatchObject(fromPrimary);
  });

  it('returns to its upstream only after a delay', () => {
    const since = (followingSinceMs: number) => ({
      local: { cascade: { upstreamStreamedAtMs: NOW_MS, followingSinceMs } },
    });
    expect(cascadeActions(streaming('n4'), since(NOW_MS - 10_000))).toEqual([]);
    expect(cascadeActions(streaming('n4'), since(NOW_MS - 30_000))).toMatchObject([{ kind: 'isolate' }]);
  });

  it('stops streaming from its upstream when a newer term is proposed or in force', () => {
    const proposal = { term: 8, by: 'n2', trigger: 'primary-lost', atMs: 0, noticedMs: 0 } as const;
    const promised = [...healthyReports(), report('n4', from(VIA), { promisedTerm: 8 })];
    expect(actions({ self: 'n4', state: { members, proposal }, reports: promised })).toContainEqual({
      kind: 'isolate',
    });
    expect(cascadeActions(from('n4_t6_from_n2'))).toMatchObject([{ kind: 'isolate' }]);
  });

  it('streams as an ordinary replica when its upstream is the primary', () => {
    const rule = { ...DEFAULT_RULE, primary: 'n2', cohort: ['n1', 'n3'] };
    const reports = [
      report('n1', streaming('n1')),
      report('n2', primary()),
      report('n3', streaming('n3')),
      report('n4', replica()),
    ];
    expect(actions({ self: 'n4', state: { members, rule }, reports })).toMatchObject([
      { kind: 'follow', from: 'n2', applicationName: 'n4_t7' },
    ]);
  });

  it('does not veto the failover of a lost primary, although its upstream still sends', () => {
    const reports = [
      ...healthyReports({ n2: replica({ followsAs: 'n2_t7' }), n3: replica({ followsAs: 'n3_t7' }) }),
      report('n4', from(VIA)),
    ];
    expect(actions({ self: 'n2', state: { members }, reports, silentMs: { n1: 2000 } })).toMatchObject([
      { kind: 'change-store', nextState: { proposal: { term: 8, trigger: 'primary-lost' } } },
    ]);
  });

  it('never joins the cohort, even while it streams from the primary', () => {
    const sender = { ...primary().senders[0]!, applicationName: 'n4_t7' };
    const n1 = primary({ senders: [...primary().senders, sender] });
    expect(
      actions({ self: 'n1', state: { members }, reports: [...healthyReports({ n1 }), report('n4', streaming('n4'))] }),
    ).toEqual([]);
  });
});

describe('resolveCascadeUpstream', () => {
  const upstreams = (follows: Readonly<Record<string, string | null>>, primaryId = 'n1') => {
    const all = Object.fromEntries(
      Object.entries({ n1: null, ...follows }).map(([id, upstream]) => [id, memberSpec(id, { follows: upstream })]),
    );
    return Object.keys(follows).map(id => resolveCascadeUpstream({ members: all }, { primary: primaryId }, id));
  };

  it('returns the configured upstream at any cascade depth', () => {
    expect(upstreams({ n2: null, n3: 'n2', n4: 'n3' })).toEqual([null, 'n2', 'n3']);
  });

  it('returns null if the upstream is the primary, unknown, or the member itself', () => {
    expect(upstreams({ n2: 'n1', n3: 'n9', n4: 'n4' })).toEqual([null, null, null]);
  });

  it('returns null for members in a cycle, but not for those outside it', () => {
    expect(upstreams({ n2: 'n3', n3: 'n2', n4: 'n3' })).toEqual([null, null, 'n3']);
  });

  it('ignores the configured upstream of the primary', () => {
    expect(upstreams({ n2: 'n3', n3: 'n2' }, 'n3')).toEqual([null, 'n2']);
  });
});
