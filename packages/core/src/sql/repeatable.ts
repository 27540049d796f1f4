// Decides whether a statement can be replayed on a new primary after its transaction was lost. That is safe only if everything the statement did was rolled back with the transaction.

import { builtinRole } from './builtins.ts';
import type { Statement, Unit } from './statement.ts';
import { tellsTime } from './time.ts';

/** Built-in functions that write, but whose work is rolled back with the transaction or, for sequences, leaves only the gap that any rollback leaves. */
const UNDONE: ReadonlySet<string> = new Set(
  `lo_close lo_creat lo_create lo_from_bytea lo_get lo_lseek lo_lseek64 lo_open lo_put lo_tell lo_tell64 lo_truncate lo_truncate64 lo_unlink loread lowrite
   nextval pg_current_xact_id pg_notify setval txid_current`.split(/\s+/),
);

/** Returns true if the query can run again after its transaction was rolled back, as if it had never run. None of its effects, including those of the database's code, may reach beyond the transaction. */
export function isRepeatable({ statements, functions, leaves }: Unit): boolean {
  return (
    (leaves === 'nothing' || leaves === 'transaction') && statements.every(staysWithin) && functions.every(({ name }) => isUndone(name))
  );
}

/** These return the transaction's start time, which differs when the transaction is replayed. */
const CLOCK: ReadonlySet<string> = new Set(['now', 'transaction_timestamp']);

/** Returns true if the query only reads rows that other transactions committed. At READ COMMITTED each statement takes a new snapshot, so a transaction that has not written yet stays valid even if such a read would now return different rows. A query whose code may set transaction-local state does not qualify. */
export function showsRowsOnly({ demand, reason, leaves, statements, functions, asksTime }: Unit): boolean {
  // If a view or function reads the time, it is unknown whether that is the transaction's start time.
  const hidesClock = asksTime && !functions.some(({ name }) => tellsTime(name));
  return (
    !hidesClock &&
    demand === 'replica' &&
    reason.code !== 'hint-replica' &&
    leaves === 'nothing' &&
    statements.every(({ kind }) => kind === 'read') &&
    functions.every(({ name }) => !CLOCK.has(name))
  );
}

function staysWithin(statement: Statement): boolean {
  const { kind, reason } = statement;
  switch (kind) {
    case 'read':
    case 'write':
    case 'transaction':
    case 'session':
      return reason.code !== 'call' && reason.code !== 'whole-database' && reason.code !== 'two-phase-commit';
    case 'copy':
      return statement.through === 'client' && (statement.direction === 'in' || reason.code === 'copy-out');
    case 'utility':
      return reason.code !== 'maintenance';
    case 'router':
    case 'unknown':
      return false;
    default:
      return kind satisfies never;
  }
}

function isUndone(name: string): boolean {
  const role = builtinRole(name);
  return role === null || role === 'plain' || role === 'harmless' || role === 'session' || role === 'primary' || UNDONE.has(name);
}

/** Matches the `server` functions that act on the server rather than only report on it. */
const ACTING =
  /^pg_(?:(?:cancel|terminate)_backend|backup_st(?:art|op)|log_backend_memory_contexts|promote|reload_conf|rotate_logfile|wal_replay_(?:pause|resume)|stat_\w*reset\w*)$/;

/** Returns true if a built-in function may do something that a rollback does not undo. */
export function actsOutside(name: string): boolean {
  return builtinRole(name) === 'writes' ? !UNDONE.has(name) : ACTING.test(name);
}
