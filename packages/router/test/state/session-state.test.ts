import { describe, expect, it } from 'vitest';
import type { BackendConnection } from '../../src/backend/connection.ts';
import { createSession, requestFromSql } from '../requests.ts';

describe('SessionState', () => {
  it('responds after a lost transaction as PostgreSQL does in a failed one', () => {
    const state = createSession();
    const respond = (text: string): string => {
      const { failure, status } = state.respondAfterLoss(requestFromSql(text));
      return `${failure === null ? 'done' : failure.fields.code} ${status}`;
    };
    const lose = (): void => {
      state.applyDeferredControl(requestFromSql('begin'));
      const primary = { role: 'primary' } as BackendConnection;
      if (state.transaction !== null) state.transaction.becomeOpen(primary);
      state.recordConnectionLost(primary, false);
    };
    lose();
    expect(['select 1', 'select 2', 'rollback'].map(respond)).toEqual(['57P01 E', '25P02 E', 'done I']);
    expect(state.hasUnresolvedLoss).toBe(false);
    lose();
    expect(['commit'].map(respond)).toEqual(['57P01 I']);
    expect(state.hasUnresolvedLoss).toBe(false);
  });
});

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
