import { expect, test } from 'vitest';
import { awaitsIndexRebuild } from '../../src/cluster/index.ts';
import { buildState, primary, report } from '../failover/view-builder.ts';

test.each([
  ['has done it', 4, { timeline: 3, endLsn: 1n }, false],
  ['was promoted after its end', 5, { timeline: 4, endLsn: 0x100n }, false],
  ['was promoted before its end, and has written WAL since', 5, { timeline: 4, endLsn: 0xffn }, true],
  ['was promoted from an older timeline', 5, { timeline: 3, endLsn: 0x200n }, true],
])('a rebuild of the indexes, and a primary that %s', (_what, timeline, fork, isRepeated) => {
  const collations = { libc: '2.36' };
  const state = buildState({ collations: { ...collations, rebuilt: { timeline: 4, lsn: '0/100' } } });
  const server = primary({ timeline, history: [fork], flushLsn: 0x300n });
  expect(awaitsIndexRebuild(state, report('n1', server, { collations }))).toBe(isRepeated);
});
