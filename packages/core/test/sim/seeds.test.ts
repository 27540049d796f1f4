import { expect, it } from 'vitest';
import { runSeed } from './run.ts';
import { expectNoViolation } from './sweep.ts';

it.each([
  { seed: 101_898, what: 'only a replica outside the cohort receives reports from the primary' },
  { seed: 119_931, what: "the same, while the primary's agent is frozen" },
  { seed: 116_314, what: "the primary's machine restarts, and is lost before a commit status is queried" },
  { seed: 117_288, what: 'a replica that has lost the primary cannot reach the store either' },
  { seed: 133_847, what: 'the old primary of an asynchronous failover does not start, and is cloned again' },
  {
    seed: 176_129,
    what: 'the primary is cut off from the store while it starts again, and reuses the ID of a lost commit',
  },
])('regression seed: $what', ({ seed }) => expect(runSeed(seed).violation).toBeNull());

it('150 clusters under random faults violate no invariant', () => expectNoViolation(1, 150));
