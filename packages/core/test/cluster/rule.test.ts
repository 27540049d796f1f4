import { expect, test } from 'vitest';
import {
  type CommitQuorum,
  hasElectionQuorum,
  intersectsCommitQuorum,
  type QuorumRule,
} from '../../src/cluster/index.ts';

const IDS = ['n1', 'n2', 'n3', 'n4', 'n5'];

function subsets(ids: readonly string[]): readonly (readonly string[])[] {
  let all: (readonly string[])[] = [[]];
  for (const id of ids) all = all.concat(all.map(set => [...set, id]));
  return all;
}

/** The definition: every set of replicas that could have acknowledged a commit includes a voter. */
function isQuorumByDefinition(rule: CommitQuorum, voters: ReadonlySet<string>): boolean {
  if (voters.has(rule.primary)) return true;
  const acknowledging = subsets(rule.cohort).filter(set => set.length === rule.acks);
  return acknowledging.every(set => set.some(id => voters.has(id)));
}

function everyRule(term: number): readonly CommitQuorum[] {
  return IDS.flatMap(primary =>
    subsets(IDS.filter(id => id !== primary)).flatMap(cohort =>
      [...Array(cohort.length + 1).keys()]
        .filter(acks => (acks === 0) === (cohort.length === 0))
        .map(acks => ({ term, primary, cohort, acks })),
    ),
  );
}

test('voters form a quorum exactly when they intersect every set that could have acknowledged', () => {
  const rules = everyRule(7);
  expect(rules.length).toBeGreaterThan(100);
  for (const rule of rules) {
    for (const voters of subsets(IDS)) {
      const set = new Set(voters);
      expect([rule, voters, intersectsCommitQuorum(rule, set)]).toEqual([
        rule,
        voters,
        isQuorumByDefinition(rule, set),
      ]);
    }
  }
});

test('the members outside a quorum are too few to acknowledge a commit', () => {
  for (const rule of everyRule(7)) {
    for (const voters of subsets(IDS)) {
      const set = new Set(voters);
      if (set.has(rule.primary) || !intersectsCommitQuorum(rule, set)) continue;
      expect(rule.cohort.filter(id => !set.has(id)).length).toBeLessThan(rule.acks);
    }
  }
});

const older: CommitQuorum = { term: 5, primary: 'n1', cohort: ['n2', 'n3'], acks: 1 };
const middle: CommitQuorum = { term: 6, primary: 'n2', cohort: ['n3', 'n4'], acks: 1 };
const newest: QuorumRule = {
  term: 7,
  primary: 'n5',
  cohort: ['n4'],
  acks: 1,
  timeline: 4,
  established: false,
  before: [older, middle],
};

test.each([
  {
    voters: ['n5'],
    may: true,
    why: 'the primary of the newest rule was elected with all previously acknowledged writes',
  },
  { voters: ['n4'], may: false, why: 'n3 and n2 may have acknowledged in term 6' },
  { voters: ['n3', 'n4'], may: false, why: 'n2 may be the only holder of a commit of term 5' },
  { voters: ['n2', 'n4'], may: true, why: 'n2 was elected for term 6 with all of term 5' },
  { voters: ['n1', 'n3', 'n4'], may: true, why: 'all three terms are covered' },
  { voters: ['n1', 'n2', 'n3'], may: false, why: 'no voter belongs to the newest rule' },
])('under an unestablished rule, $voters is a quorum: $may, because $why', ({ voters, may }) => {
  expect(hasElectionQuorum(newest, new Set(voters))).toBe(may);
});

test('an established rule needs no quorum under earlier rules', () => {
  const established = { ...newest, established: true, before: [] };
  for (const voters of subsets(IDS)) {
    const set = new Set(voters);
    expect(hasElectionQuorum(established, set)).toBe(intersectsCommitQuorum(established, set));
  }
});

test('adding a voter never loses the quorum', () => {
  for (const voters of subsets(IDS)) {
    for (const id of IDS) {
      if (hasElectionQuorum(newest, new Set(voters)))
        expect(hasElectionQuorum(newest, new Set([...voters, id]))).toBe(true);
    }
  }
});
