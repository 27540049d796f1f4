// Keeps the router's internal queries from breaking a client's SET TRANSACTION, which PostgreSQL rejects once the transaction has taken a snapshot.

import { modesAhead } from '@understudy/core/sql';
import { Frontend } from '@understudy/wire';
import { type ClientUnit, mustBeFirst } from '../units/client-unit.ts';
import type { SessionState } from './session-state.ts';

/** Returns the SQL to run before an internal query takes a snapshot, so that the request can still set its transaction's modes. Returns '' if nothing is needed, and null if no SQL would help. */
export function beforeSnapshot(unit: ClientUnit, { isPlaced, transaction }: SessionState): string | null {
  if (!isPlaced || transaction?.hasRead === true || !mustBeFirst(unit)) return '';
  // The client's own Parse or Bind of a query also takes a snapshot.
  const run = unit.messages.findIndex(({ type }) => type === Frontend.execute);
  const own = unit.messages[run]?.statement;
  const isFirst = run < 0 || unit.messages.slice(0, run).every(({ statement }) => statement === null || statement === own);
  return isFirst ? modesAhead(unit.statements) : null;
}
