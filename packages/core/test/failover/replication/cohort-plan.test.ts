import { describe, expect, it } from 'vitest';
import {
  doElectionAndCommitQuorumsOverlap,
  formatSynchronousStandbyNames,
  isElectionQuorumAtLeastAsStrict,
  nextSyncQuorumChangeStep,
  parseSyncQuorum,
  type SyncQuorum,
} from '../../../src/failover/index.ts';

const MEMBERS = ['a', 'b', 'c', 'd'];

function subsets(items: readonly string[]): readonly (readonly string[])[] {
  const [first, ...rest] = items;
  if (first === undefined) return [[]];
  const without = subsets(rest);
  return [...without, ...without.map(set => [first, ...set])];
}

const ofSize = (items: readonly string[], size: number): readonly (readonly string[])[] =>
  subsets(items).filter(set => set.length === size);

/** By definition: the sets that can acknowledge a commit, and the sets that can elect without the primary. */
const acknowledging = (set: SyncQuorum): readonly (readonly string[])[] => ofSize(set.cohort, set.acks);
const electing = (set: SyncQuorum): readonly (readonly string[])[] =>
  set.acks === 0 ? [] : ofSize(set.cohort, set.cohort.length - set.acks + 1);
const intersects = (a: readonly string[], b: readonly string[]): boolean => a.some(id => b.includes(id));

const ALL: readonly SyncQuorum[] = [
  { cohort: [], acks: 0 },
  ...subsets(MEMBERS.slice(0, 3)).flatMap(cohort => cohort.map((_, i) => ({ cohort, acks: i + 1 }))),
];

/**
 * The state during a change: both cohorts, and every set of replicas that may be the only holders of an acknowledged
 * commit.
 */
interface State {
  readonly store: SyncQuorum;
  readonly postgres: SyncQuorum;
  readonly holders: ReadonlySet<string>;
}

const text = (set: SyncQuorum): string => `${set.acks}/${set.cohort.join('')}`;
const keyOf = ({ store, postgres, holders }: State): string =>
  `${text(store)}|${text(postgres)}|${[...holders].sort().join()}`;

function violated({ store, holders }: State): string | null {
  for (const held of holders)
    for (const elect of electing(store))
      if (!intersects(held.split(''), elect)) return `${held} does not meet ${elect.join('')}`;
  return null;
}

/**
 * During a reload each walsender has the old or the new names, so any member of either cohort may count, and the lower
 * `acks` is enough.
 */
function whileChanging(before: SyncQuorum, after: SyncQuorum): readonly (readonly string[])[] {
  const cohort = [...new Set([...before.cohort, ...after.cohort])];
  return ofSize(cohort, Math.min(before.acks, after.acks));
}

function apply(state: State, target: SyncQuorum): State {
  const step = nextSyncQuorumChangeStep(state.store, state.postgres, target);
  if (step.kind === 'done') return state;
  if (step.kind === 'postgres') {
    const mixed = [...whileChanging(state.postgres, step.quorum), ...acknowledging(step.quorum)].map(set =>
      set.join(''),
    );
    return { ...state, postgres: step.quorum, holders: new Set([...state.holders, ...mixed]) };
  }
  const holders = step.waitsForFlush ? new Set(acknowledging(state.postgres).map(set => set.join(''))) : state.holders;
  return { ...state, store: step.quorum, holders };
}

describe('nextSyncQuorumChangeStep', () => {
  it('keeps every acknowledging set intersecting every electing set, under any interruption or change of target', () => {
    const seen = new Map<string, State>();
    const queue: State[] = ALL.map(set => ({
      store: set,
      postgres: set,
      holders: new Set(acknowledging(set).map(held => held.join(''))),
    }));
    for (let state = queue.pop(); state !== undefined; state = queue.pop()) {
      if (seen.has(keyOf(state))) continue;
      seen.set(keyOf(state), state);
      expect(violated(state), keyOf(state)).toBeNull();
      for (const target of ALL) queue.push(apply(state, target));
    }
    expect(seen.size).toBeGreaterThan(100);
  });

  it('reaches each target from each start within six steps', () => {
    for (const start of ALL)
      for (const target of ALL) {
        let state: State = { store: start, postgres: start, holders: new Set() };
        for (let i = 0; i < 6; i++) state = apply(state, target);
        expect([text(state.store), text(state.postgres)]).toEqual([text(target), text(target)]);
      }
  });

  it('isStoredQuorumSafeFor agrees with the definition', () => {
    for (const store of ALL)
      for (const postgres of ALL)
        if (doElectionAndCommitQuorumsOverlap(store, postgres))
          expect(acknowledging(postgres).every(held => electing(store).every(elect => intersects(held, elect)))).toBe(
            true,
          );
  });

  it('requiresAtLeastSameVoters holds exactly when each new electing set contains an old one', () => {
    for (const from of ALL)
      for (const to of ALL) {
        const contained = electing(to).every(elect => electing(from).some(old => old.every(id => elect.includes(id))));
        expect(isElectionQuorumAtLeastAsStrict(from, to), `${text(from)} to ${text(to)}`).toBe(contained);
      }
  });

  it('changes the store first to grow the cohort, and PostgreSQL first to shrink it', () => {
    const [ab, abc] = [
      { cohort: ['a', 'b'], acks: 1 },
      { cohort: ['a', 'b', 'c'], acks: 1 },
    ];
    expect(nextSyncQuorumChangeStep(ab, ab, abc)).toEqual({ kind: 'store', quorum: abc, waitsForFlush: false });
    expect(nextSyncQuorumChangeStep(abc, abc, ab)).toEqual({ kind: 'postgres', quorum: ab });
    expect(nextSyncQuorumChangeStep(abc, ab, ab)).toEqual({ kind: 'store', quorum: ab, waitsForFlush: true });
  });
});

describe('synchronous_standby_names', () => {
  it('parses its own output and nothing else', () => {
    for (const set of ALL) expect(parseSyncQuorum(formatSynchronousStandbyNames(set, 7), 7)).toEqual(set);
    expect(formatSynchronousStandbyNames({ cohort: ['n2', 'n3'], acks: 1 }, 7)).toBe('ANY 1 (n2_t7, n3_t7)');
    for (const other of ['ANY 1 (n2_t6)', 'ANY 2 (n2_t7)', 'FIRST 1 (n2_t7)', '*', 'ANY 0 (n2_t7)', 'ANY 1 (n2)'])
      expect(parseSyncQuorum(other, 7)).toBeNull();
  });
});
