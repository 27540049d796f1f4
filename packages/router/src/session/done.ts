// Works out which session effects of a request actually took place when one of its statements failed.

import type { SessionEffect, Statement } from '@understudy/core/sql';
import { mayCommitMidway } from '../units/client-unit.ts';
import type { Flight } from './flight.ts';

/** Effects that an error does not roll back, whether they come from an earlier statement or from the failing one. */
const OUTLIVES_ERRORS: ReadonlySet<SessionEffect['kind']> = new Set<SessionEffect['kind']>([
  'advisory-lock',
  'advisory-unlock',
  'prepare',
  'deallocate',
  'load',
  'random-seed',
  'bind',
  // A client that has read sequence state is likely to do so again, so it stays on the backend that has this state.
  'read-sequence-state',
]);

/** Returns the effects that the request had on its session, leaving out those that an error prevented or rolled back. */
export function doneBy(flight: Flight): readonly SessionEffect[] {
  const { statements, effects } = flight.unit;
  if (!flight.failed || effects.length === 0) return effects;
  // Effects committed before the error persist. Keep them all; the backend is queried for the actual state.
  if (statements.some(({ kind }) => kind === 'transaction') || mayCommitMidway(flight.unit)) {
    // Leave out a DISCARD that did not run, because not everything it would have dropped can be queried.
    const undone = new Set(statements.slice(flight.tags).flatMap(each => (each.kind === 'session' ? [each.effect] : [])));
    return effects.filter(effect => effect.kind !== 'discard' || !undone.has(effect));
  }
  if (statements.length === 1 && statements[0]?.kind === 'session') return committedAtOnce(flight);
  return [...committedAtOnce(flight), ...effects.filter(({ kind }) => OUTLIVES_ERRORS.has(kind))];
}

/** Returns the effect of a completed DISCARD ALL at the start of the request. It commits by itself, so a later error does not undo it (PreventInTransactionBlock in xact.c). */
export function committedAtOnce({ unit, completed }: Flight): readonly SessionEffect[] {
  const [first] = unit.statements;
  return completed && first?.kind === 'session' && first.effect.kind === 'discard' && first.effect.target === 'all' ? [first.effect] : [];
}

/** Returns true for ROLLBACK and ROLLBACK TO SAVEPOINT. */
export function undoes(statement: Statement): boolean {
  return statement.kind === 'transaction' && (statement.control.kind === 'rollback' || statement.control.kind === 'rollback-to');
}

/** Returns the request's effects, except those of statements that the backend certainly did not reach. */
export function reachedBy({ unit, failed, before, bound, tags }: Flight): readonly SessionEffect[] {
  if (!failed || unit.effects.length === 0) return unit.effects;
  if (before === 'E' && tags === 0) return [];
  if (unit.kind === 'extended') return unit.runs.slice(0, Math.max(bound, tags)).flatMap(text => text.unit.effects);
  // A query, including a cursor's, may have called set_config() before it failed. A failed SET has no effect.
  const failing = unit.statements[tags];
  const undone = failing?.kind === 'session' ? failing.effect : null;
  return unit.runs.flatMap(text => text.unit.effectsOf.slice(0, tags + 1).flat()).filter(effect => effect !== undone);
}
