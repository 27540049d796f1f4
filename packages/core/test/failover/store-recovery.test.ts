import { describe, expect, test } from 'vitest';
import { hasElectionQuorum } from '../../src/cluster/index.ts';
import {
  createRecoveredState,
  decideNextActions,
  findConflictWithPersistedState,
  mergeIntoRecoveredState,
} from '../../src/failover/index.ts';
import { parseClusterState } from '../../src/schemas/index.ts';
import {
  buildState,
  buildView,
  DEFAULT_HISTORY,
  DEFAULT_RULE,
  memberSpec,
  NOW_MS,
  replica,
  report,
} from './view-builder.ts';

describe('recovery of a lost store', () => {
  const old = buildState();
  const recovered = createRecoveredState(old, 'n1', 0);
  const newer = buildState({
    rule: { ...DEFAULT_RULE, term: 50, timeline: 47 },
    members: { ...old.members, n4: memberSpec('n4') },
    secretsGeneration: 2,
  });

  test('G2: needs every vote, and elects the most advanced member regardless of the primary in the copy', () => {
    const elected = (...ids: string[]): string | null => {
      const reports = ids.map(id =>
        report(id, replica({ walEnd: { timeline: 4, lsn: id === 'n3' ? 2000n : 1000n, history: DEFAULT_HISTORY } }), {
          promisedTerm: 1008,
        }),
      );
      const [first] = decideNextActions(
        buildView({ self: 'n1', state: parseClusterState(recovered), reports, local: { promisedTerm: 1008 } }),
        NOW_MS,
      );
      return first?.action.kind === 'change-store' ? first.action.nextState.rule!.primary : null;
    };
    expect([elected('n1'), elected('n1', 'n2'), elected('n1', 'n2', 'n3')]).toEqual([null, null, 'n3']);
  });

  test('merges in the newer members, terms, timelines and secrets that a member has stored', () => {
    const { rule, proposal, secretsGeneration } = mergeIntoRecoveredState(recovered, {
      savedState: newer,
      promisedTerm: 52,
    });
    expect(hasElectionQuorum(rule!, new Set(['n1', 'n2', 'n3']))).toBe(false);
    expect([proposal!.term, rule!.timeline, secretsGeneration]).toEqual([1008, 49, 2]);
  });

  test('ignores a member that has nothing newer, or belongs to another cluster', () => {
    expect(mergeIntoRecoveredState(recovered, { savedState: old, promisedTerm: 7 })).toBe(recovered);
    expect(mergeIntoRecoveredState(recovered, { savedState: { ...newer, systemId: '1' }, promisedTerm: 52 })).toBe(
      recovered,
    );
  });

  const standby = { source: { hosts: [{ host: 'a.test', port: 5432 }], user: null, tls: null }, sinceMs: 0 };
  const recoveredStandby = createRecoveredState({ ...old, standby }, 'n1', 0);
  test.each([
    ['is unchanged', newer, newer, null],
    ['was recovered from an older copy', recovered, newer, null],
    ['of a standby cluster was recovered from an older copy', recoveredStandby, { ...newer, standby }, null],
    ['is an old snapshot', old, newer, expect.stringContaining('a later failover or switchover')],
    [
      'was initialized again with the same data',
      { ...old, id: 'another' },
      old,
      expect.stringContaining('another cluster'),
    ],
    ['lacks a demotion', recovered, { ...newer, standby }, expect.stringContaining('demotion')],
    ['lacks a promotion', recoveredStandby, newer, expect.stringContaining('promotion')],
  ])('checks for a contradiction in a state that %s', (_, state, savedState, why) => {
    const persisted = { savedState, promisedTerm: savedState.rule!.term };
    expect(findConflictWithPersistedState(mergeIntoRecoveredState(state, persisted), persisted, 2)).toEqual(why);
  });

  test('refuses a snapshot of the same term whose synchronous standbys were replaced since', () => {
    const withStandby = (id: string) => buildState({ rule: { ...DEFAULT_RULE, cohort: [id], acks: 1 } });
    const persisted = { savedState: withStandby('n3'), savedRevision: 50, promisedTerm: DEFAULT_RULE.term };
    expect([
      findConflictWithPersistedState(withStandby('n2'), persisted, 40),
      findConflictWithPersistedState(withStandby('n2'), persisted, 60),
      findConflictWithPersistedState(withStandby('n3'), persisted, 40),
      findConflictWithPersistedState(recovered, persisted, 2),
    ]).toEqual([expect.stringContaining('synchronous standbys'), null, null, null]);
  });
});
