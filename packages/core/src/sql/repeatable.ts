import { builtinRole } from './builtins.ts';
import type { Statement, Unit } from './statement.ts';
import { tellsTime } from './time.ts';

/** Functions that write, and whose work goes with the transaction that called them, or counts on as it does after any rollback. */
const UNDONE: ReadonlySet<string> = new Set(
  `lo_close lo_creat lo_create lo_from_bytea lo_get lo_lseek lo_lseek64 lo_open lo_put lo_tell lo_tell64 lo_truncate lo_truncate64 lo_unlink loread lowrite
   nextval pg_current_xact_id pg_notify setval txid_current`.split(/\s+/),
);

/**
 * Whether a text can be run once more after its transaction was rolled back, as if it had never run: nothing that it does, by itself or by the database's own
 * code, reaches beyond that transaction.
 */
export function isRepeatable({ statements, functions, leaves }: Unit): boolean {
  return (
    (leaves === 'nothing' || leaves === 'transaction') && statements.every(staysWithin) && functions.every(({ name }) => isUndone(name))
  );
}

/** They tell the time of the transaction, which is another one when it is done again. */
const CLOCK: ReadonlySet<string> = new Set(['now', 'transaction_timestamp']);

/**
 * Whether a text only shows rows that others have committed. At READ COMMITTED, where each statement sees the newest ones, a transaction that has written nothing yet may have been shown
 * others than it would be shown now. Code may have set something for the rest of the transaction meanwhile.
 */
export function showsRowsOnly({ demand, reason, leaves, statements, functions, asksTime }: Unit): boolean {
  // Which time a view or a function asks for is not known.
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

/** Of the functions about the running server, those that do something to it. */
const ACTING =
  /^pg_(?:(?:cancel|terminate)_backend|backup_st(?:art|op)|log_backend_memory_contexts|promote|reload_conf|rotate_logfile|wal_replay_(?:pause|resume)|stat_\w*reset\w*)$/;

/** Whether a function of PostgreSQL's own may do what no rollback takes back. */
export function actsOutside(name: string): boolean {
  return builtinRole(name) === 'writes' ? !UNDONE.has(name) : ACTING.test(name);
}
