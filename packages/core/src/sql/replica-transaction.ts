import { isOfServer } from './server-settings.ts';
import { NO_MODES } from './settings.ts';
import type { SessionEffect, Statement, TransactionControl, TransactionModes, Unit } from './statement.ts';

/** What a text does to the transaction, when it does nothing else; null for any other text. */
export function loneControl({ statements }: Pick<Unit, 'statements'>): TransactionControl | null {
  const only = statements.length === 1 ? statements[0] : undefined;
  return only?.kind === 'transaction' ? only.control : null;
}

/** The modes that a lone SET TRANSACTION names; null for any other text. */
export function loneTransactionModes({ statements }: Pick<Unit, 'statements'>): TransactionModes | null {
  const only = statements.length === 1 ? statements[0] : undefined;
  return only?.kind === 'session' && only.effect.kind === 'set-transaction' ? only.effect.modes : null;
}

/** Modes named later count; what they leave open stays. */
export function mergeModes(before: TransactionModes, later: TransactionModes): TransactionModes {
  return {
    isolation: later.isolation ?? before.isolation,
    readOnly: later.readOnly ?? before.readOnly,
    deferrable: later.deferrable ?? before.deferrable,
  };
}

/**
 * The statements that begin a transaction with these modes. `inherited`: those that it has from the one before it by AND CHAIN. They outlast a failure, when what BEGIN and SET TRANSACTION
 * have said is taken back, so it must come by them in the same way.
 */
export function beginStatements(modes: TransactionModes, inherited: TransactionModes): readonly string[] {
  const chained = listOf(inherited);
  if (chained === '') return [`BEGIN${listOf(modes)}`];
  const begun = [`BEGIN${chained}`, 'ROLLBACK AND CHAIN'];
  return listOf(modes) === chained ? begun : [...begun, `SET TRANSACTION${listOf(modes)}`];
}

/**
 * A statement that says what the first of these says of its transaction, after which that can say it again though there is a snapshot. '': none of them minds a
 * snapshot. Null: what they say is refused after one, even as a repetition (check_transaction_deferrable in variable.c), or it is not the first that says it.
 */
export function modesAhead([first, ...rest]: readonly Statement[]): string | null {
  if (rest.some(mindsSnapshot)) return null;
  if (first === undefined || !mindsSnapshot(first)) return '';
  const modes = modesOf(first);
  return modes?.deferrable === null ? `SET TRANSACTION${listOf(modes)}` : null;
}

function mindsSnapshot(statement: Statement): boolean {
  const modes = modesOf(statement);
  if (modes === null) return statement.kind === 'session' && statement.effect.kind === 'import-snapshot';
  return modes.isolation !== null || modes.readOnly === false || modes.deferrable !== null;
}

function modesOf(statement: Statement): TransactionModes | null {
  const said = statement.kind === 'transaction' ? statement.control : statement.kind === 'session' ? statement.effect : null;
  return said?.kind === 'begin' || said?.kind === 'set-transaction' ? said.modes : null;
}

function listOf({ isolation, readOnly, deferrable }: TransactionModes): string {
  const modes = [
    ...(isolation === null ? [] : [`ISOLATION LEVEL ${isolation.toUpperCase()}`]),
    ...(readOnly === null ? [] : [readOnly ? 'READ ONLY' : 'READ WRITE']),
    ...(deferrable === null ? [] : [deferrable ? 'DEFERRABLE' : 'NOT DEFERRABLE']),
  ];
  return modes.length === 0 ? '' : ` ${modes.join(', ')}`;
}

/**
 * Whether a transaction may run on a replica: declared read only and not SERIALIZABLE, which recovery does not allow (predicate.c).
 * `defaults`: the session's default_transaction_* settings, for what its modes leave open.
 */
export function mayRunOnReplica(modes: TransactionModes, defaults: TransactionModes = NO_MODES): boolean {
  return (modes.readOnly ?? defaults.readOnly) === true && (modes.isolation ?? defaults.isolation) !== 'serializable';
}

/** The defaults for transactions that a session's settings hold, by name. */
export function transactionDefaults(settings: ReadonlyMap<string, string>): TransactionModes {
  const readOnly = settings.get('default_transaction_read_only');
  return {
    isolation: settings.get('default_transaction_isolation') === 'serializable' ? 'serializable' : null,
    readOnly: readOnly === undefined ? null : readOnly === 'on',
    deferrable: null,
  };
}

/** Whether a text within a read-only transaction has the same answer, and leaves the same behind, on a replica as on the primary. */
export function fitsReplicaTransaction({ demand, statements, effects }: Unit): boolean {
  return effects.every(isOfTransaction) && (demand === 'replica' || statements.every(fits));
}

function fits(statement: Statement): boolean {
  switch (statement.kind) {
    case 'transaction':
      if (statement.control.kind === 'begin') return isPossibleInRecovery(statement.control.modes);
      return statement.reason.code !== 'two-phase-commit';
    case 'session':
      return true;
    case 'utility':
      return statement.reason.code === 'session-state' || (statement.reason.code === 'show' && showsTheSame(statement.reason.detail));
    case 'read':
    case 'copy':
      return statement.reason.code.startsWith('read') || statement.reason.code === 'copy-out' || statement.reason.code === 'explain-read';
    case 'write':
    case 'router':
    case 'unknown':
      return false;
    default:
      return statement satisfies never;
  }
}

const isPossibleInRecovery = ({ readOnly, isolation }: TransactionModes): boolean => readOnly !== false && isolation !== 'serializable';

/** Whether the statement looks at data as of its own beginning, or of its transaction's. A cursor's rows are chosen when it is declared. */
export function takesSnapshot(statement: Statement): boolean {
  return (
    statement.kind === 'read' || statement.kind === 'copy' || (statement.kind === 'session' && statement.effect.kind === 'declare-cursor')
  );
}

/** COMMIT or ROLLBACK, with or without a chain. */
export function isEndOfTransaction(statement: Statement): boolean {
  return statement.kind === 'transaction' && (statement.control.kind === 'commit' || statement.control.kind === 'rollback');
}

/** Whether any of these runs in a transaction that has failed: one does behind a statement that ends the failure. */
export function goOnAfterFailure(statements: readonly Statement[]): boolean {
  const [first, second] = statements;
  return first?.kind === 'transaction' && second !== undefined && (isEndOfTransaction(first) || first.control.kind === 'rollback-to');
}

/** In a read-only transaction all servers say the same of that. */
const showsTheSame = (setting: string): boolean => setting === 'transaction_read_only' || !isOfServer(setting);

/** What is gone with the transaction, or is asked for at its end: plain settings. */
function isOfTransaction(effect: SessionEffect): boolean {
  switch (effect.kind) {
    case 'set':
    case 'reset':
    case 'set-characteristics':
    case 'fetch-cursor':
    case 'close-cursor':
      return true;
    case 'set-transaction':
      return isPossibleInRecovery(effect.modes);
    case 'set-config':
      return effect.name !== null;
    case 'declare-cursor':
      return !effect.hold && effect.source === 'replica';
    default:
      return false;
  }
}
