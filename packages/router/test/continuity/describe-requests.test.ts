import type { TransactionStatus } from '@understudy/wire';
import { expect, test } from 'vitest';
import type { BackendConnection } from '../../src/backend/connection.ts';
import { describeLostRequests } from '../../src/continuity/describe-requests.ts';
import { describeRequest } from '../../src/requests/description/describe-request.ts';
import { createInFlightRequest } from '../../src/state/in-flight-request.ts';
import { requestFromSql } from '../requests.ts';

/** Describes the last of these pipelined queries. */
function describeLast(texts: readonly string[], statusBefore: TransactionStatus, hasWritten: boolean) {
  let status = statusBefore;
  const lost = texts.map(text => {
    const request = requestFromSql(text);
    const statusAfter = describeRequest(request).statusAfter[status];
    const plan = {
      statusBefore: status,
      statusAfter,
      commit: null,
      isStandalone: false,
      leadingPortal: null,
      withholdsRows: false,
      indexOnlyScans: null,
      mayRetry: true,
    };
    const entry = createInFlightRequest(
      request,
      { socket: {} } as BackendConnection,
      { code: 'write', detail: '' },
      plan,
      false,
      0,
    );
    status = entry.statusAfter;
    return entry;
  });
  return describeLostRequests(lost, hasWritten).at(-1);
}

test.each([
  [['select 1'], 'I', false, { mayCommit: false, isReplicaRead: true, control: 'none' }],
  [['set work_mem = 1000'], 'I', false, { mayCommit: false, mayHaveExternalEffects: false, isUndoneByAbort: false }],
  [['insert into t values (1)'], 'I', false, { mayCommit: true }],
  [['insert into t values (1)'], 'T', true, { mayCommit: false }],
  [['commit'], 'T', true, { mayCommit: true, control: 'commit' }],
  [['commit'], 'T', false, { mayCommit: false }],
  [['commit and chain'], 'T', true, { mayCommit: true, control: 'end' }],
  [['rollback'], 'T', true, { mayCommit: false, control: 'end' }],
  [['insert into t values (1)', 'commit'], 'T', false, { mayCommit: true }],
  [['fetch 1 from c', 'commit'], 'T', false, { mayCommit: true }],
  [["prepare transaction 'a'"], 'T', false, { mayCommit: true }],
  [['begin; select 1'], 'I', false, { control: 'begin' }],
  [["begin; select pg_logical_emit_message(false, 'a', 'b'); rollback"], 'I', false, { mayHaveExternalEffects: true }],
  [["begin; select pg_notify('a', 'b'); rollback"], 'I', false, { mayHaveExternalEffects: false }],
] as const)('%j in status %s, after a write: %s', (texts, status, hasWritten, expected) => {
  expect(describeLast(texts, status, hasWritten)).toMatchObject(expected);
});
