import { expect, it } from 'vitest';
import { advanceCommitBound, type PrimaryObservation } from '../../src/routing/index.ts';

const observe = (snapshot: string, lsn: bigint, backend = 'a', timeline = 1): PrimaryObservation => ({
  backend,
  snapshot,
  position: { timeline, lsn },
});

it.each<[string, string, string, bigint | null, 'stays' | 'moves']>([
  ['nothing has ended', '10:10:', '10:10:', null, 'stays'],
  ['older transactions are still open', '7:10:7,8', '7:10:7,8', null, 'stays'],
  ['a new transaction has ended', '10:10:', '11:11:', null, 'moves'],
  ['an old transaction has ended, but not the oldest', '7:10:7,8', '7:10:7', null, 'moves'],
  ['the IDs differ only in their epoch', '10:10:', '4294967306:4294967306:', null, 'moves'],
  ['only the empty commit has ended', '10:10:', '11:11:', 10n, 'stays'],
  ['the empty commit has ended after an open transaction began', '10:10:', '10:12:10', 11n, 'stays'],
  ['the empty commit has ended with an earlier transaction', '10:10:', '12:12:', 11n, 'moves'],
  ['the empty commit has ended with an old transaction', '7:10:7', '11:11:', 10n, 'moves'],
  ['the empty commit was counted before', '11:11:', '12:12:', 10n, 'moves'],
  ['the empty commit came after the snapshot', '10:10:', '11:11:', 11n, 'moves'],
  ['the empty commit is still running', '10:10:', '10:12:10', 10n, 'moves'],
  ['an unlisted subtransaction may be a commit', '10:10:', '10:13:10', 12n, 'moves'],
  ['IDs above 2^53 differ by one', '1:9007199254740992:1', '1:9007199254740994:1', 9007199254740992n, 'moves'],
])('the bound when %s', (_, before, after, xid, expected) => {
  const emptyCommit = xid === null ? null : { backend: 'a', xid };
  expect(advanceCommitBound(observe(before, 100n), observe(after, 200n), emptyCommit)).toEqual(
    observe(after, expected === 'stays' ? 100n : 200n),
  );
});

it.each([
  ['the first probe', null],
  ['another backend', observe('10:10:', 100n, 'b')],
  ['another timeline', observe('10:10:', 100n, 'a', 2)],
])('nothing is kept from before %s', (_, previous) => {
  expect(advanceCommitBound(previous, observe('10:10:', 200n), null).position.lsn).toBe(200n);
});

it('an empty commit of another backend does not count, because a crash may have freed its ID', () => {
  const bound = advanceCommitBound(observe('10:10:', 100n), observe('11:11:', 200n), { backend: 'b', xid: 10n });
  expect(bound.position.lsn).toBe(200n);
});
