import type { ReadBarrier } from '@understudy/core/routing';
import { expect, test } from 'vitest';
import { type RoleFact, SeenRoles, toRoleFact } from '../../src/auth/seen-roles.ts';

const password = (value: string, role = 'anna'): RoleFact[] => [toRoleFact(['role', role], value)];
/** A server that has replayed the first `count` marks. */
const serverAt = (count: number) => ({ hasReached: ({ probeId }: ReadBarrier) => probeId <= count });
const PRIMARY = serverAt(Number.POSITIVE_INFINITY);

function createSeenRoles(maxFacts = 10, announce: (fact: RoleFact) => void = () => undefined): SeenRoles {
  let marks = 0;
  return new SeenRoles(maxFacts, () => ({ probeId: ++marks, floor: null }), announce);
}

test('another answer counts only from a server that has reached the last one', () => {
  const seen = createSeenRoles();
  seen.accept(password('old'), PRIMARY);
  seen.accept(password('new'), PRIMARY);
  expect(seen.accept(password('old'), serverAt(1))).toBe(false);
  expect(seen.accept(password('new'), serverAt(0))).toBe(true);
  expect(seen.accept(password('newer'), serverAt(2))).toBe(true);
  expect(seen.accept(password('any', 'ben'), serverAt(0))).toBe(true);
});

test('a worker learns what another has seen', () => {
  const other = createSeenRoles();
  const seen = createSeenRoles(10, fact => other.onPeerFact(fact));
  other.accept(password('old'), PRIMARY);
  seen.accept(password('new'), PRIMARY);
  expect(other.accept(password('old'), serverAt(1))).toBe(false);
  expect(other.accept(password('new'), serverAt(2))).toBe(true);
});

test('logins of other roles cannot make the proxy forget a revocation', () => {
  const seen = createSeenRoles(2);
  seen.accept(password('new'), PRIMARY);
  for (const role of ['ben', 'carl']) seen.accept(password('any', role), PRIMARY);
  expect(seen.accept(password('old'), serverAt(0))).toBe(false);
  expect(seen.accept(password('new'), serverAt(1))).toBe(true);
});
