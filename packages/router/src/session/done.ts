import type { SessionEffect, Statement } from '@understudy/core/sql';
import { mayCommitMidway } from '../units/client-unit.ts';
import type { Flight } from './flight.ts';

/** What an error does not undo, when the statement that has done it came before the one that failed, or had done it when it failed. */
const OUTLIVES_ERRORS: ReadonlySet<SessionEffect['kind']> = new Set<SessionEffect['kind']>([
  'advisory-lock',
  'advisory-unlock',
  'prepare',
  'deallocate',
  'load',
  'random-seed',
  'bind',
  // Whoever has asked such a question asks it again, and stays where the answer is.
  'read-sequence-state',
]);

/** What the unit has done to its session: a statement that failed has not done what its text says. */
export function doneBy(flight: Flight): readonly SessionEffect[] {
  const { statements, effects } = flight.unit;
  if (!flight.failed || effects.length === 0) return effects;
  // What was committed before the error holds; the server is asked.
  if (statements.some(({ kind }) => kind === 'transaction') || mayCommitMidway(flight.unit)) {
    // It cannot be asked for all that a DISCARD would have dropped.
    const undone = new Set(statements.slice(flight.tags).flatMap(each => (each.kind === 'session' ? [each.effect] : [])));
    return effects.filter(effect => effect.kind !== 'discard' || !undone.has(effect));
  }
  if (statements.length === 1 && statements[0]?.kind === 'session') return committedAtOnce(flight);
  return [...committedAtOnce(flight), ...effects.filter(({ kind }) => OUTLIVES_ERRORS.has(kind))];
}

/** A DISCARD ALL that began a group holds whatever fails behind it: it is committed by itself (PreventInTransactionBlock in xact.c). */
export function committedAtOnce({ unit, completed }: Flight): readonly SessionEffect[] {
  const [first] = unit.statements;
  return completed && first?.kind === 'session' && first.effect.kind === 'discard' && first.effect.target === 'all' ? [first.effect] : [];
}

/** True when the statement takes back what others of its transaction have done. */
export function undoes(statement: Statement): boolean {
  return statement.kind === 'transaction' && (statement.control.kind === 'rollback' || statement.control.kind === 'rollback-to');
}

/** The unit's effects, without those of statements that its server surely has not come to. */
export function reachedBy({ unit, failed, before, bound, tags }: Flight): readonly SessionEffect[] {
  if (!failed || unit.effects.length === 0) return unit.effects;
  if (before === 'E' && tags === 0) return [];
  if (unit.kind === 'extended') return unit.runs.slice(0, Math.max(bound, tags)).flatMap(text => text.unit.effects);
  // A query may have called set_config() before it failed, that of a cursor too; a SET that fails has done nothing.
  const failing = unit.statements[tags];
  const undone = failing?.kind === 'session' ? failing.effect : null;
  return unit.runs.flatMap(text => text.unit.effectsOf.slice(0, tags + 1).flat()).filter(effect => effect !== undone);
}
