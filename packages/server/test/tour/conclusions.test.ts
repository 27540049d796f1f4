import type { EventKind } from '@understudy/core/cluster';
import { expect, test } from 'vitest';
import {
  concludeAddReplica,
  concludeAsyncLoss,
  concludeFailover,
  concludeLag,
  concludeReadShare,
  concludeRefusedWrite,
  concludeRejoin,
  concludeRoles,
  concludeStaleRead,
  type KillOutcome,
  type WriterOutcome,
} from '../../src/tour/conclusions.ts';
import { compareRates, formatRates, measureInRounds } from '../../src/tour/rounds.ts';

const HIGHER = { baseline: [190, 204, 220], changed: [300, 333, 350] };
const LOWER = { baseline: HIGHER.changed, changed: HIGHER.baseline };
const OVERLAPPING = { baseline: [190, 204, 340], changed: [200, 333, 350] };
const KILL: KillOutcome = { killed: ['n1', 'n2'], newPrimary: 'n3', durability: 'quorum' };
const WRITER: WriterOutcome = { lost: 0, errors: 0, reconnects: 0, longestGapMs: 250 };

test.each([
  ['higher in every round', HIGHER, 'higher'],
  ['lower in every round', LOWER, 'lower'],
  ['a higher median, but overlapping rounds', OVERLAPPING, 'unclear'],
  [
    'a lower median, but overlapping rounds',
    { baseline: OVERLAPPING.changed, changed: OVERLAPPING.baseline },
    'unclear',
  ],
  ['a consistent but tiny difference', { baseline: [1000, 1001, 1002], changed: [1010, 1011, 1012] }, 'unclear'],
  ['no work at all', { baseline: [0, 0, 0], changed: [0, 0, 0] }, 'unclear'],
])('%s', (_name, rates, expected) => {
  expect(compareRates(rates)).toBe(expected);
});

test('a machine that only warms up shows no difference between the setups', async () => {
  let rate = 200;
  const rates = await measureInRounds(async () => (rate += 30));
  expect(rates).toEqual({ baseline: [230, 320, 350, 440, 470], changed: [260, 290, 380, 410, 500] });
  expect(compareRates(rates)).toBe('unclear');
  expect(formatRates(rates.baseline, 'writes')).toBe('350 writes/s (5 rounds, 230 to 470)');
});

test.each([
  [0, 'No replica answered'],
  [1, 'answered <1 % of the reads'],
  [400, 'answered 40 % of the reads'],
  [999, 'answered >99 % of the reads'],
  [1000, 'answered all reads'],
])('%d of 1000 reads on replicas', (onReplicas, expected) => {
  expect(concludeReadShare({ reads: 1000, onReplicas })).toContain(expected);
});

test.each([
  [HIGHER, 5, /^Writes were faster with n4.* replica now answers part of the reads\.$/],
  [LOWER, 5, /^Writes were slower with n4/],
  [OVERLAPPING, 0, /^The rounds show no consistent difference.* replica has answered no read yet\.$/],
])('one more replica: %j', (rates, reads, expected) => {
  expect(concludeAddReplica(rates, 'n4', reads)).toMatch(expected);
});

test.each<[Partial<KillOutcome>, Partial<WriterOutcome>, string]>([
  [
    {},
    {},
    'n3 was promoted. The client kept its connection, and saw only a pause of 250 ms. No acknowledged write was lost.',
  ],
  [{ newPrimary: 'n1' }, {}, 'n1 was restarted and remained the primary.'],
  [{ newPrimary: 'n2' }, {}, 'n2 was restarted and then promoted.'],
  [{}, { errors: 1 }, 'saw a pause of 250 ms and 1 error.'],
  [{}, { errors: 1, reconnects: 1 }, 'The client had to reconnect'],
  [{ durability: 'async' }, { lost: 3 }, 'It lost 3 acknowledged writes, because this cluster has durability async.'],
  [{}, { lost: 1 }, 'It lost 1 acknowledged write, which durability quorum must prevent.'],
])('a failover: %j, %j', (kill, writer, expected) => {
  expect(concludeFailover({ ...KILL, ...kill }, { ...WRITER, ...writer })).toContain(expected);
});

test.each([
  ['quorum', 0, 20, 'The asynchronous client lost 20 acknowledged writes. The other client lost no write.'],
  ['quorum', 0, 0, 'The asynchronous client lost nothing this time'],
  ['async', 7, 20, 'The other client lost 7, because this cluster has durability async.'],
  ['quorum', 7, 20, 'The other client lost 7, which durability quorum must prevent.'],
] as const)('asynchronous commits with durability %s: %d and %d lost', (durability, configured, async, expected) => {
  expect(concludeAsyncLoss({ ...KILL, durability }, { configured, async })).toContain(expected);
});

test.each<[EventKind[], RegExp]>([
  [['following'], /neither a rewind nor a new copy/],
  [['rewind-finished', 'following'], /after a rewind to where the timelines diverged\.$/],
  [['wal-archived', 'rewind-finished', 'following'], /after a rewind.* was saved first/],
  [['wal-archived', 'clone-finished', 'following'], /from a new copy.* was saved first/],
  [[], /does not say how/],
])('the old primary after %j', (kinds, expected) => {
  expect(concludeRejoin('n1', kinds)).toMatch(expected);
});

test.each([
  [concludeRefusedWrite('25006'), 'because it is read-only'],
  [concludeRefusedWrite('42P01'), 'not with the usual SQLSTATE'],
  [concludeLag('n3', 100), 'had received WAL that it had not replayed'],
  [concludeLag('n3', 0), 'had replayed all WAL that it had received'],
  [concludeStaleRead({ eventual: true, strong: false }), 'the old title. At strong, the read returned the new title.'],
  [concludeStaleRead({ eventual: false, strong: false }), 'no read reached the lagging replica'],
  [concludeStaleRead({ eventual: true, strong: true }), 'which must not happen'],
  [concludeRoles(1, 3), '1 server as primary and 3 as standby'],
])('%s', (conclusion, expected) => {
  expect(conclusion).toContain(expected);
});
