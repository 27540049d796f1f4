import { expect, it } from 'vitest';
import { seedsHold } from './seeds.ts';

it.each([
  { seed: 101_898, what: 'only a replica outside the cohort hears the primary' },
  { seed: 119_931, what: "the same, while the primary's agent stands still" },
  { seed: 116_314, what: "the primary's machine restarts, and is lost before a commit is asked for" },
  { seed: 117_288, what: 'a replica that has lost the primary does not hear the store either' },
])('a seed that once broke an invariant: $what', ({ seed }) => void seedsHold(seed, 1));

// Two files, so that two processes share the work.
it('3,500 clusters under faults break no invariant', () => {
  const { elections, acknowledgements } = seedsHold(1, 3500);
  expect(elections).toBeGreaterThan(1400);
  expect(acknowledgements).toBeGreaterThan(70_000);
});
