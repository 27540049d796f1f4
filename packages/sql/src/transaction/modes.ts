// Works with transaction modes (isolation level, read only, deferrable) and decides whether a transaction and its
// statements can run on a replica. The router defers a client's BEGIN until the transaction's first statement arrives,
// so this module also rebuilds the BEGIN from the modes collected in the meantime.

import { isServerSpecificSetting } from '../builtins/server-settings.ts';
import type {
  ParsedQuery,
  SessionEffect,
  Statement,
  TransactionControl,
  TransactionModes,
} from '../statement/parsed-query.ts';

/**
 * Returns the query's transaction control command (BEGIN, COMMIT and so on) if that command is the only statement.
 * Otherwise returns null.
 */
export function getSoleTransactionControl({ statements }: Pick<ParsedQuery, 'statements'>): TransactionControl | null {
  const soleStatement = statements.length === 1 ? statements[0] : undefined;
  return soleStatement?.kind === 'transaction' ? soleStatement.control : null;
}

/** Returns the modes of a SET TRANSACTION that is the query's only statement, otherwise null. */
export function getModesIfOnlySetTransaction({ statements }: Pick<ParsedQuery, 'statements'>): TransactionModes | null {
  const soleStatement = statements.length === 1 ? statements[0] : undefined;
  return soleStatement?.kind === 'session' && soleStatement.effect.kind === 'set-transaction'
    ? soleStatement.effect.modes
    : null;
}

/** Combines two sets of modes. Those specified in `later` take precedence. */
export function mergeTransactionModes(earlier: TransactionModes, later: TransactionModes): TransactionModes {
  return {
    isolation: later.isolation ?? earlier.isolation,
    readOnly: later.readOnly ?? earlier.readOnly,
    deferrable: later.deferrable ?? earlier.deferrable,
  };
}

/**
 * Returns the statements that begin a transaction with these modes.
 *
 * @param inherited The modes inherited from the previous transaction through AND CHAIN. When a transaction fails,
 *   PostgreSQL reverts the modes set by BEGIN and SET TRANSACTION, but keeps the inherited modes. Passing inherited
 *   modes to a plain BEGIN would therefore behave differently after a failure. Instead, an empty transaction sets those
 *   modes and passes them on with ROLLBACK AND CHAIN.
 */
export function buildBeginStatements(modes: TransactionModes, inherited: TransactionModes): readonly string[] {
  const inheritedClause = formatModes(inherited);
  if (inheritedClause === '') return [`BEGIN${formatModes(modes)}`];
  const statements = [`BEGIN${inheritedClause}`, 'ROLLBACK AND CHAIN'];
  return formatModes(modes) === inheritedClause ? statements : [...statements, `SET TRANSACTION${formatModes(modes)}`];
}

/**
 * Returns a SET TRANSACTION that applies the transaction modes of the client's first statement ahead of time. Once a
 * transaction has a snapshot, PostgreSQL refuses to change the isolation level or to switch to READ WRITE. The caller
 * therefore sends the returned statement before any query that takes a snapshot. The client's statement then only
 * repeats the current modes, which PostgreSQL allows.
 *
 * Returns an empty string if no statement has to precede the snapshot. Returns null if applying the modes early cannot
 * work, which happens in three cases:
 *
 * - The first statement sets [NOT] DEFERRABLE. After a snapshot, PostgreSQL rejects that mode even if the value is
 *   unchanged (check_transaction_deferrable in variable.c).
 * - The first statement imports a snapshot.
 * - A later statement has to precede the snapshot.
 */
export function buildEarlySetTransactionSql([first, ...rest]: readonly Statement[]): string | null {
  if (rest.some(mustPrecedeSnapshot)) return null;
  if (first === undefined || !mustPrecedeSnapshot(first)) return '';
  const modes = getStatementModes(first);
  return modes?.deferrable === null ? `SET TRANSACTION${formatModes(modes)}` : null;
}

function mustPrecedeSnapshot(statement: Statement): boolean {
  const modes = getStatementModes(statement);
  if (modes === null) return statement.kind === 'session' && statement.effect.kind === 'import-snapshot';
  return modes.isolation !== null || modes.readOnly === false || modes.deferrable !== null;
}

function getStatementModes(statement: Statement): TransactionModes | null {
  const command =
    statement.kind === 'transaction' ? statement.control : statement.kind === 'session' ? statement.effect : null;
  return command?.kind === 'begin' || command?.kind === 'set-transaction' ? command.modes : null;
}

function formatModes({ isolation, readOnly, deferrable }: TransactionModes): string {
  const modes = [
    ...(isolation === null ? [] : [`ISOLATION LEVEL ${isolation.toUpperCase()}`]),
    ...(readOnly === null ? [] : [readOnly ? 'READ ONLY' : 'READ WRITE']),
    ...(deferrable === null ? [] : [deferrable ? 'DEFERRABLE' : 'NOT DEFERRABLE']),
  ];
  return modes.length === 0 ? '' : ` ${modes.join(', ')}`;
}

/** Returns true for READ COMMITTED, and for READ UNCOMMITTED, which PostgreSQL treats alike (xact.h). */
export const behavesAsReadCommitted = (isolation: string | null | undefined): boolean =>
  isolation === 'read committed' || isolation === 'read uncommitted';

/**
 * Returns true if the transaction is read only and known not to be SERIALIZABLE, which a hot standby does not allow
 * (predicate.c).
 * @param defaults The session's default_transaction_* settings, used for unspecified modes. Null means unknown.
 */
export function canRunTransactionOnReplica(
  modes: TransactionModes,
  defaults: { readonly readOnly: boolean; readonly isolation: string | null } = {
    readOnly: false,
    isolation: 'read committed',
  },
): boolean {
  return (
    (modes.readOnly ?? defaults.readOnly) &&
    (modes.isolation ?? defaults.isolation ?? 'serializable') !== 'serializable'
  );
}

/** The settings that the router acts on. Each may be set for the session, the role, the database or the cluster. */
export const ROUTING_SETTING_NAMES = [
  'default_transaction_isolation',
  'default_transaction_read_only',
  'statement_timeout',
  'transaction_timeout',
  'lock_timeout',
  'client_min_messages',
  'search_path',
  'synchronous_commit',
] as const;

export type RoutingSettingName = (typeof ROUTING_SETTING_NAMES)[number];

/**
 * Returns true if the query, inside a read-only transaction, has the same result and session effects on a replica as on
 * the primary.
 */
export function isReplicaSafeInTransaction({
  destination,
  statements,
  effects,
  isTransactionSetup,
}: ParsedQuery): boolean {
  if (isTransactionSetup) return true;
  return (
    effects.every(isEffectAllowedOnReplica) &&
    (destination === 'replica' || statements.every(isStatementAllowedOnReplica))
  );
}

/**
 * Returns true if the query has the same result inside and outside a READ COMMITTED transaction that has changed
 * nothing, and leaves nothing behind in it. An empty query qualifies.
 *
 * Source: "Read Committed Isolation Level" in the manual. Each statement takes a snapshot of its own.
 */
export function isPlainRead({
  statements,
  destination,
  followsReplicaHint,
  sideEffects,
  effects,
  dependsOnTime,
}: ParsedQuery): boolean {
  if (statements.length === 0) return true;
  return (
    destination === 'replica' &&
    !followsReplicaHint &&
    sideEffects === 'nothing' &&
    effects.length === 0 &&
    !dependsOnTime
  );
}

function isStatementAllowedOnReplica(statement: Statement): boolean {
  const { kind, type, subject, facts } = statement;
  if (kind === 'transaction' && statement.control.kind === 'begin')
    return areModesAllowedInHotStandby(statement.control.modes);
  if (type === 'show') return isSameOnAllServers(subject);
  return kind === 'session' || type === 'constraints' || (kind !== 'router' && !facts.has('needs-primary'));
}

const areModesAllowedInHotStandby = ({ readOnly, isolation }: TransactionModes): boolean =>
  readOnly !== false && isolation !== 'serializable';

/**
 * Returns true if the statement reads data through a snapshot, either its own or the transaction's. A cursor takes its
 * snapshot when it is declared.
 */
export function takesSnapshot(statement: Statement): boolean {
  return (
    statement.kind === 'read' ||
    statement.kind === 'copy' ||
    (statement.kind === 'session' && statement.effect.kind === 'declare-cursor')
  );
}

/** Returns true for COMMIT AND CHAIN and ROLLBACK AND CHAIN. */
export const isChained = (statement: Statement): boolean =>
  statement.kind === 'transaction' &&
  (statement.control.kind === 'commit' || statement.control.kind === 'rollback') &&
  statement.control.chain;

/** Returns true for COMMIT or ROLLBACK, with or without AND CHAIN. */
export function isEndOfTransaction(statement: Statement): boolean {
  return (
    statement.kind === 'transaction' && (statement.control.kind === 'commit' || statement.control.kind === 'rollback')
  );
}

/**
 * Returns true if the first statement would exit the failed-transaction state (COMMIT, ROLLBACK or ROLLBACK TO) and
 * more statements follow. The server runs those later statements even though the transaction had failed.
 */
export function continuesAfterFailedTransaction(statements: readonly Statement[]): boolean {
  const [first, second] = statements;
  return (
    first?.kind === 'transaction' &&
    second !== undefined &&
    (isEndOfTransaction(first) || first.control.kind === 'rollback-to')
  );
}

/**
 * Returns true if SHOW gives the same value on a replica as on the primary. The value of transaction_read_only normally
 * differs, but inside a read-only transaction the value is `on` everywhere. Its default differs only on a lane.
 */
const isSameOnAllServers = (setting: string): boolean =>
  ['transaction_read_only', 'default_transaction_read_only'].includes(setting) || !isServerSpecificSetting(setting);

/**
 * Returns true for effects that end with the transaction, and for changes of ordinary settings. Changed settings are
 * safe because the router reads them back from the replica when the transaction ends, and restores them on other
 * connections.
 */
function isEffectAllowedOnReplica(effect: SessionEffect): boolean {
  switch (effect.kind) {
    case 'set':
    case 'reset':
    case 'set-characteristics':
    case 'fetch-cursor':
    case 'close-cursor':
      return true;
    case 'set-transaction':
      return areModesAllowedInHotStandby(effect.modes);
    case 'set-config':
      return effect.name !== null;
    case 'declare-cursor':
      return !effect.withHold && effect.source === 'replica';
    default:
      return false;
  }
}
