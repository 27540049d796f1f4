import { describe, expect, it } from 'vitest';
import { provesCommit } from '../../src/freshness/replay-evidence.ts';

describe('the evidence that a promoted replica has a commit', () => {
  const evidence = { term: 3, probeId: 10, late: { probeId: 20, timeline: 5 } };

  it.each([
    ['holds for any commit that was replayed while the primary was open', 3, 10, false, 9, true],
    ['holds for a flushed commit that was replayed later', 3, 20, true, 6, true],
    ['ends at the last probe that the replica has reached', 3, 21, true, 6, false],
    ['does not hold for a commit of another term', 2, 10, true, 6, false],
    ['does not hold if a restarted primary may have written other WAL in its place', 3, 11, false, 6, false],
    ['does not hold if the replica may have followed another successor', 3, 11, true, 7, false],
  ])('%s', (_name, term, probeId, isFlushed, timeline, expected) => {
    expect(provesCommit(evidence, { term, probeId, isFlushed }, timeline)).toBe(expected);
  });
});
