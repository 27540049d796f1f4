// Decides whether a statement can be replayed on a new primary after the statement's transaction was lost in a
// failover. A replay is safe only if everything the statement did was rolled back with the transaction.

import { getBuiltinCategory } from '../builtins/functions.ts';
import { isTimeDependentFunction } from '../builtins/time-functions.ts';
import type { StatementType } from '../statement/facts.ts';
import type { ParsedQuery, ReferencedNames, Statement } from '../statement/parsed-query.ts';
import { maxSideEffectLevel } from '../statement/side-effects.ts';

/**
 * Built-in functions that write but are safe to replay, because their work is rolled back with the transaction. The
 * work of the sequence functions is not rolled back, but it only leaves a gap in the sequence, as after any rollback.
 */
const REPLAYABLE_WRITE_FUNCTIONS: ReadonlySet<string> = new Set(
  `lo_close lo_creat lo_create lo_from_bytea lo_get lo_lseek lo_lseek64 lo_open lo_put lo_tell lo_tell64 lo_truncate lo_truncate64 lo_unlink loread lowrite
   nextval pg_current_xact_id pg_notify setval txid_current`.split(/\s+/),
);

/**
 * Returns true if the query can run again after its transaction was rolled back, as if the query had never run. This
 * requires that no effect outlasts the transaction, including the effects of functions and triggers.
 */
export function isQueryReplayable({ statements, functions, sideEffects }: ParsedQuery): boolean {
  return (
    (sideEffects === 'nothing' || sideEffects === 'transaction') &&
    statements.every(isTransactional) &&
    functions.every(({ name }) => isReplayableFunction(name))
  );
}

/**
 * Returns true if the query may do something outside its database that a rollback does not undo, so that an application
 * must not run it again unchecked. The catalog counts code that does so among the code that leaves session state.
 *
 * @param ignoresMissingNames True if the objects that the catalog lacks are known to have no such code.
 */
export function mayHaveOutsideEffects(query: ParsedQuery, ignoresMissingNames: boolean): boolean {
  const { statements, functions } = query;
  const sideEffects = ignoresMissingNames ? query.knownSideEffects : query.sideEffects;
  return (
    maxSideEffectLevel(sideEffects, 'settings') !== 'settings' ||
    statements.some(each => each.kind === 'unknown' || (each.kind === 'copy' && each.via !== 'client')) ||
    functions.some(({ name }) => hasNonTransactionalEffect(name))
  );
}

/**
 * Returns true if a replay of the completed query that gives the same response has also stored the same values. The
 * response to a write shows only a count, so that holds only for:
 *
 * - reads, row locks, and commands for the session or the transaction;
 * - an INSERT, UPDATE, DELETE or COPY that uses no rows but those that it locks, which no other client has changed.
 *
 * @param usesTablesInCode Tells whether the names lead to a function or trigger that uses a table.
 */
export function isReplayVerifiable(
  { statements, effects, sideEffects, referencedNames, namesOfWrites, mayBeRewritten }: ParsedQuery,
  usesTablesInCode: (names: ReferencedNames) => boolean,
): boolean {
  if (mayBeRewritten || usesTablesInCode(namesOfWrites)) return false;
  // A setting can carry a row's value to a later write.
  const maySet = sideEffects !== 'nothing' || effects.some(({ kind }) => kind === 'set-config');
  const readsRows = referencedNames.relations.length + namesOfWrites.relations.length > 0;
  if (maySet && (readsRows || usesTablesInCode(referencedNames))) return false;
  return statements.every(statement => {
    const { kind, type, facts } = statement;
    if (kind === 'transaction' || kind === 'session' || VERIFIABLE_COMMANDS.has(type)) return true;
    if (kind === 'read') return !facts.has('needs-primary') || !usesTablesInCode(referencedNames);
    if (kind === 'copy' && statement.direction === 'out') return !facts.has('needs-primary');
    if (type !== 'select') return OWN_ROW_WRITES.has(type) && namesOfWrites.relations.length === 0;
    return !facts.has('modifies-rows') && (facts.has('locks-rows') || namesOfWrites.relations.length === 0);
  });
}

const VERIFIABLE_COMMANDS: ReadonlySet<StatementType> = new Set(['show', 'constraints', 'notify']);
const OWN_ROW_WRITES: ReadonlySet<StatementType> = new Set(['insert', 'update', 'delete', 'copy']);

/** Functions that return the transaction's start time, which changes when the transaction is replayed. */
const TRANSACTION_TIME_FUNCTIONS: ReadonlySet<string> = new Set(['now', 'transaction_timestamp']);

/**
 * Returns true if the query only reads rows that other transactions committed. A READ COMMITTED transaction that has
 * run only such queries can continue on a new primary, even if the same queries would now return different rows: each
 * statement takes a new snapshot anyway. A query does not qualify if it may read the transaction's start time, or calls
 * code that may set transaction-local state.
 */
export function isTransactionIndependentRead({
  destination,
  followsReplicaHint,
  sideEffects,
  statements,
  functions,
  dependsOnTime,
}: ParsedQuery): boolean {
  // If a view or function reads the time, the query's text does not show which clock function is called. That function
  // may return the transaction's start time, so the query does not qualify.
  const readsTimeIndirectly = dependsOnTime && !functions.some(({ name }) => isTimeDependentFunction(name));
  return (
    !readsTimeIndirectly &&
    destination === 'replica' &&
    !followsReplicaHint &&
    sideEffects === 'nothing' &&
    statements.every(({ kind }) => kind === 'read') &&
    functions.every(({ name }) => !TRANSACTION_TIME_FUNCTIONS.has(name))
  );
}

const NONTRANSACTIONAL: ReadonlySet<StatementType> = new Set([
  'call',
  'whole-database',
  'two-phase-commit',
  'maintenance',
  'router',
]);

const isTransactional = (statement: Statement): boolean =>
  statement.kind === 'copy'
    ? statement.via === 'client' && (statement.direction === 'in' || !statement.facts.has('needs-primary'))
    : statement.kind !== 'unknown' && !NONTRANSACTIONAL.has(statement.type);

function isReplayableFunction(name: string): boolean {
  const category = getBuiltinCategory(name);
  return (
    category === null ||
    category === 'multiplexable' ||
    category === 'replicaSafe' ||
    category === 'session' ||
    category === 'primary' ||
    REPLAYABLE_WRITE_FUNCTIONS.has(name)
  );
}

/**
 * Matches the built-in functions of the category `server` that change the server's state rather than only report that
 * state.
 */
const SERVER_ACTION_FUNCTIONS =
  /^pg_(?:(?:cancel|terminate)_backend|backup_st(?:art|op)|log_backend_memory_contexts|promote|reload_conf|rotate_logfile|wal_replay_(?:pause|resume)|stat_\w*reset\w*)$/;

/** Returns true if a built-in function may do something that a rollback does not undo. */
export function hasNonTransactionalEffect(name: string): boolean {
  return getBuiltinCategory(name) === 'writes'
    ? !REPLAYABLE_WRITE_FUNCTIONS.has(name)
    : SERVER_ACTION_FUNCTIONS.test(name);
}
