import type { TransactionStatus } from '@understudy/wire';
import { describe, expect, it } from 'vitest';
import { classifyLostRequests, type LostRequest } from '../../src/recovery/lost-requests.ts';
import { requestFromSql } from '../requests.ts';

const lost = (text: string, change: Partial<LostRequest> = {}): LostRequest => ({
  request: requestFromSql(text),
  responseStarted: false,
  abortedByFatal: false,
  ...change,
});
const classify = (requests: readonly LostRequest[], status: TransactionStatus = 'I', wrote = false): string[] =>
  classifyLostRequests(requests, status, wrote).map(v =>
    v.kind === 'retry' ? 'retry' : `${v.failure.fields.code} ${v.status}`,
  );

describe('requests in flight on a lost server', () => {
  it('reads are retried unless the client has received some of their rows', () => {
    expect(classify([lost('select 1'), lost('select 2')])).toEqual(['retry', 'retry']);
    expect(classify([lost('select 1', { responseStarted: true }), lost('select 2')])).toEqual(['57P01 I', 'retry']);
  });

  it('requests that only prepare statements or change settings are retried', () => {
    const prepared = requestFromSql('insert into t values (1)');
    prepared.statements.length = 0;
    expect(
      classify([{ request: prepared, responseStarted: false, abortedByFatal: false }, lost('set work_mem = 1000')]),
    ).toEqual(['retry', 'retry']);
  });

  it('an autocommit write has an unknown outcome, a statement in a transaction is rolled back', () => {
    expect(classify([lost('insert into t values (1)')])).toEqual(['08007 I']);
    expect(classify([lost('insert into t values (1)')], 'T', true)).toEqual(['57P01 E']);
    expect(classify([lost('select 1')], 'T', true)).toEqual(['57P01 E']);
  });

  it('a COMMIT that was sent has an unknown outcome, and so do the requests before it', () => {
    expect(classify([lost('commit')], 'T', true)).toEqual(['08007 I']);
    expect(classify([lost('insert into t values (1)'), lost('commit')], 'T', false)).toEqual(['08007 E', '08007 I']);
    expect(classify([lost('begin'), lost('insert into t values (1)'), lost('commit')])).toEqual([
      '08007 E',
      '08007 E',
      '08007 I',
    ]);
  });

  it('a request with effects that survive ROLLBACK is not retried', () => {
    expect(classify([lost("begin; select pg_logical_emit_message(false, 'a', 'b'); rollback")])).toEqual(['57P01 I']);
    expect(classify([lost("begin; select pg_notify('a', 'b'); rollback")])).toEqual(['retry']);
  });

  it('a lost ROLLBACK is reported as rolled back', () => {
    expect(classify([lost('rollback')], 'T', true)).toEqual(['57P01 I']);
  });

  it('a statement that the server aborted is reported as rolled back', () => {
    expect(classify([lost('insert into t values (1)', { abortedByFatal: true })])).toEqual(['57P01 I']);
  });
});
