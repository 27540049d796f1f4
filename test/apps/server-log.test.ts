// The application suite's figures depend on how it sorts the statements in a server's log.

import { expect, it } from 'vitest';
import { readServerLog } from './server-log.ts';

/** The role, virtual transaction ID and transaction ID; the message; and the expected kind. */
const LINES = [
  ['app 3/1 0', 'statement: BEGIN', 'others'],
  ['app 3/1 0', "statement: /* update t set */ SELECT 'insert into'\n  FROM t", 'reads'],
  ['app 3/1 0', "statement: SELECT set_config('role', 'r', true)", 'sessionCalls'],
  ['app 3/1 0', 'statement: COMMIT', 'others'],
  ['app 3/2 0', 'execute <unnamed>: DECLARE c CURSOR WITH HOLD FOR SELECT 1', 'reads'],
  ['app 3/3 0', 'execute understudy_1/p: SELECT before', 'readsInWriteTransactions'],
  ['app 3/3 0', 'execute fetch from understudy_1/p: SELECT before', null],
  ['app 3/3 0', 'statement: CALL write()', 'others'],
  ['app 3/3 750', 'statement: SELECT pg_catalog.pg_current_xact_id_if_assigned()', 'routerQueries'],
  ['app 3/4 0', 'statement: SELECT 1 FROM t FOR UPDATE', 'readsInWriteTransactions'],
  ['app 3/5 0', 'statement: WITH d AS (DELETE FROM t RETURNING 1) SELECT 1', 'others'],
  ['app 3/6 0', "statement: SELECT set_config('role', 'moved', true)", 'movedSessionCalls'],
  ['app 3/6 0', 'statement: ROLLBACK', 'routerQueries'],
  ['app 3/7 0', "statement: SELECT set_config('role', 'discarded', true)", 'sessionCalls'],
  ['app 3/7 0', 'statement: SELECT discarded', 'reads'],
  ['app 3/7 0', 'statement: ROLLBACK', 'routerQueries'],
  ['understudy_router 4/1 0', 'statement: SELECT 2', null],
] as const;

it('sorts the statements of one role by sender, kind and transaction', () => {
  const textOf = (message: string): string => message.slice(message.indexOf(': ') + 2);
  const log = LINES.map(
    ([prefix, message]) => `2026-01-01 10:00:00.000 UTC [7] ${prefix} LOG:  ${message.replaceAll('\n', '\n\t')}\n`,
  ).join('');
  const sent = new Set(
    LINES.map(([, message]) => textOf(message)).filter(text => !/pg_catalog|BEGIN|ROLLBACK/.test(text)),
  );
  const kinds = ['reads', 'readsInWriteTransactions', 'sessionCalls', 'movedSessionCalls', 'others', 'routerQueries'];
  expect(readServerLog(log, 'app', sent)).toEqual(
    Object.fromEntries(kinds.map(kind => [kind, LINES.filter(line => line[2] === kind).map(line => textOf(line[1]))])),
  );
});
