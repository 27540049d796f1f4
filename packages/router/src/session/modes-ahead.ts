import { modesAhead } from '@understudy/core/sql';
import { Frontend } from '@understudy/wire';
import { type ClientUnit, mustBeFirst } from '../units/client-unit.ts';
import type { SessionState } from './session-state.ts';

/**
 * What a server must be told before the router asks it anything that takes a snapshot, so that the unit can still say what its transaction is. '': nothing;
 * null: nothing would help.
 */
export function beforeSnapshot(unit: ClientUnit, { isPlaced, transaction }: SessionState): string | null {
  if (!isPlaced || transaction?.hasRead === true || !mustBeFirst(unit)) return '';
  // The client's own Parse or Bind of a query takes one, too.
  const run = unit.messages.findIndex(({ type }) => type === Frontend.execute);
  const own = unit.messages[run]?.statement;
  const isFirst = run < 0 || unit.messages.slice(0, run).every(({ statement }) => statement === null || statement === own);
  return isFirst ? modesAhead(unit.statements) : null;
}
