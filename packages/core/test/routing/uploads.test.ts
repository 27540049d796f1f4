import { expect, test } from 'vitest';
import { MIN_UPLOAD_BYTES, UploadBudget, type Uploader } from '../../src/routing/budget/uploads.ts';

type Client = Uploader & { readonly name: string };

/** Returns a budget in which `first` is arriving and `second` waits. */
function setUp(firstFacts: Partial<Uploader> = {}) {
  const budget = new UploadBudget<Client>();
  const admit = (): string[] => budget.admit().map(({ name }) => name);
  const begin = (name: string, bytes: number, facts: Partial<Uploader> = {}): Client => {
    const client = { name, mayHoldLocks: false, isScanning: false, ...facts };
    expect(budget.recordPart(client, MIN_UPLOAD_BYTES, bytes)).toBe(true);
    return client;
  };
  const countReviewsUntilAdmission = (beforeEach?: () => void): number => {
    let count = 0;
    for (; admit().length === 0 && count < 1_000; count++) {
      beforeEach?.();
      budget.review();
    }
    return count;
  };
  const first = begin('first', 200e6, firstFacts);
  begin('second', 50e6);
  expect(admit()).toEqual(['first']);
  return { budget, first, begin, admit, countReviewsUntilAdmission };
}

test('large uploads take turns, small ones pass, and a client with locks goes first', () => {
  const { budget, first, begin, admit } = setUp();
  const holder = begin('holder', 50e6, { mayHoldLocks: true });
  begin('small', 5e6);
  expect(admit()).toEqual(['small']);
  budget.remove(first);
  expect(admit()).toEqual(['holder']);
  budget.remove(holder);
  expect(admit()).toEqual(['second']);
});

test.each([
  ['stalled', 2, 0],
  ['slow', 2, 100_000],
  ['fast', 100, MIN_UPLOAD_BYTES],
])('a %s upload delays another by at most %i reviews', (_name, reviews, bytes) => {
  const { budget, first, countReviewsUntilAdmission } = setUp();
  expect(countReviewsUntilAdmission(() => budget.recordPart(first, bytes, 200e6))).toBe(reviews);
  expect(budget.recordPart(first, bytes, 200e6)).toBe(false);
});

test('a stalled upload that becomes fast waits for its turn', () => {
  const { budget, first, admit, countReviewsUntilAdmission } = setUp();
  countReviewsUntilAdmission();
  expect(budget.recordPart(first, MIN_UPLOAD_BYTES, 200e6)).toBe(true);
  expect(admit()).toEqual([]);
});

test.each([
  ['a server', 11, false],
  ['the router', 100, true],
])('an upload on which %s works delays another by at most %i reviews', (_name, reviews, isScanning) => {
  const { budget, first, countReviewsUntilAdmission } = setUp({ isScanning });
  budget.recordArrival(first);
  expect(countReviewsUntilAdmission()).toBe(reviews);
});
