import { expect, it } from 'vitest';
import type { BackendConnection } from '../../src/backend/connection.ts';
import { createSession, requestFromSql } from '../requests.ts';

it('moves a transaction between its places', () => {
  const state = createSession();
  state.applyDeferredControl(requestFromSql('begin'));
  const transaction = state.transaction!;
  const openOn = (role: string) => () => transaction.becomeOpen({ role } as BackendConnection);
  const steps = [
    openOn('replica'),
    () => transaction.becomeDetached(),
    openOn('replica'),
    () => transaction.record(requestFromSql('savepoint a'), ''),
    () => transaction.becomeDetached(),
    openOn('primary'),
    () =>
      transaction.becomeLost({
        run: { term: 1, startedAtMs: null },
        cancellation: null,
        hasUntrackedCommit: false,
        unauditedRequests: [],
      }),
  ];
  const places = steps.map(step => {
    step();
    return transaction.place.kind + (state.needsReplay ? ', to replay' : '');
  });
  expect(places).toEqual([
    'on-replica',
    'deferred',
    'on-replica',
    'on-replica',
    'detached, to replay',
    'on-primary',
    'lost, to replay',
  ]);
});
