// The errors that the router itself reports to clients. Each uses the SQLSTATE that PostgreSQL uses for the same
// situation, so that drivers react as if they were connected directly to PostgreSQL.

import { type ErrorFields, encodeErrorResponse } from '@understudy/wire';

/** An error that the router sends to a client as an ErrorResponse. */
export class RouterFailure extends Error {
  override readonly name = 'RouterFailure';
  readonly fields: ErrorFields;
  /** `statement` means that one plain server would have raised the error too. */
  readonly origin: 'statement' | 'router';

  constructor(fields: ErrorFields, origin: RouterFailure['origin'] = 'statement') {
    super(fields.message);
    this.fields = fields;
    this.origin = origin;
  }

  /**
   * True for 08007. In a transaction block, this error must be FATAL: a driver recognizes an unknown outcome by its
   * closed connection, and libpqxx 7.10 runs the transaction again after an ERROR. Outside a block it must be an ERROR,
   * because lib/pq 1.10.7 and Laravel 8.83 repeat a single write after a closed connection.
   */
  get isOutcomeUnknown(): boolean {
    return this.fields.code === '08007';
  }

  /** True if the client of one server would have lost its connection instead, or would not have got one. */
  get standsForLostConnection(): boolean {
    return this.origin === 'router' && LOST_CONNECTION_CODES.has(this.fields.code);
  }

  /**
   * Returns the form of the failure for a client that has a savepoint. Class 40 lets a framework handle a failure
   * locally: Active Record 6.1.7 replaces its connection, and runs the rest of the outer block in autocommit mode.
   */
  insideSavepoint(): RouterFailure {
    const isClass40 = this.origin === 'router' && this.fields.code.startsWith('40');
    return isClass40 ? new RouterFailure({ ...this.fields, code: '57P01' }, this.origin) : this;
  }

  asFatal(): RouterFailure {
    return new RouterFailure({ ...this.fields, severity: 'FATAL' });
  }

  toErrorResponse(): Buffer {
    const message = encodeErrorResponse(this.fields);
    failuresByMessage.set(message, this);
    return message;
  }

  /** Returns the failure whose {@link toErrorResponse} has made the buffer, or null for a server's message. */
  static fromErrorResponse(message: Buffer): RouterFailure | null {
    return failuresByMessage.get(message) ?? null;
  }
}

const LOST_CONNECTION_CODES: ReadonlySet<string> = new Set(['08007', '40001', '53400', '57P01', '57P02', '57P03']);

const failuresByMessage = new WeakMap<Buffer, RouterFailure>();

const fatal = (code: string, message: string, hint?: string): RouterFailure =>
  new RouterFailure({ severity: 'FATAL', code, message, ...(hint === undefined ? {} : { hint }) });
const error = (code: string, message: string, detail?: string, hint?: string): RouterFailure =>
  new RouterFailure(
    {
      severity: 'ERROR',
      code,
      message,
      ...(detail === undefined ? {} : { detail }),
      ...(hint === undefined ? {} : { hint }),
    },
    'router',
  );

export const wrongPasswordError = (user: string): RouterFailure =>
  fatal('28P01', `password authentication failed for user "${user}"`);
export const leftoverOfOtherClientError = (leftover: string): RouterFailure =>
  error('55000', `the statement could observe another client's state on a shared connection (${leftover})`);
export const cannotPrepareError = (reason: string): RouterFailure =>
  error('0A000', `the statement must be prepared again, because ${reason}`);
export const missingUserError = (): RouterFailure =>
  fatal('28000', 'no PostgreSQL user name specified in startup packet');
export const protocolViolationError = (message: string): RouterFailure => fatal('08P01', message);
export const unsupportedProtocolError = (message: string): RouterFailure => fatal('0A000', message);
export const internalError = (): RouterFailure => fatal('XX000', 'internal router error');
export const tooManyClientsError = (): RouterFailure => fatal('53300', 'sorry, too many clients already');
export const connectionLimitError = (kind: 'role' | 'database', name: string): RouterFailure =>
  fatal('53300', `too many connections for ${kind} "${name}"`);
export const tooManyFailedLoginsError = (): RouterFailure =>
  fatal(
    '28000',
    'too many failed logins for this role from this address',
    'Correct the password, then try again in a minute.',
  );
export const tlsRequiredError = (): RouterFailure =>
  fatal('28000', 'this router only accepts connections with TLS', 'Connect with sslmode=require or stricter.');
export const invalidStartupParameterError = (message: string, hint?: string): RouterFailure =>
  fatal('22023', message, hint);
export const idleSessionTimeoutError = (): RouterFailure =>
  fatal('57P05', 'terminating connection due to idle-session timeout');
export const idleInTransactionTimeoutError = (): RouterFailure =>
  fatal('25P03', 'terminating connection due to idle-in-transaction timeout');
export const shutdownError = (): RouterFailure =>
  fatal('57P01', 'terminating connection because the router is shutting down');
export const serversReplacedError = (): RouterFailure =>
  fatal('57P01', 'terminating connection because the database server was replaced');
export const terminatedError = (): RouterFailure =>
  fatal('57P01', 'terminating connection due to administrator command');
/** Returns the form of a FATAL error for a client whose unanswered request may have committed. */
export const withUnknownOutcome = (failure: RouterFailure): RouterFailure =>
  failure.fields.code === '57P01'
    ? fatal('08007', `${failure.message}: the outcome of the transaction is unknown`)
    : failure;
export const authUnavailableError = (reason: string): RouterFailure =>
  fatal('57P03', `the password cannot be checked at the moment: ${reason}`);
export const noPrimaryError = (reason: string): RouterFailure =>
  error(
    '57P03',
    `there is no primary: ${reason}`,
    undefined,
    'Writes, and reads that no replica can be proved fresh for, wait for a primary up to the hold timeout; try again.',
  );
/**
 * Rejects a write while the primary's disk is almost full, in the wording of PostgreSQL's own error. The remaining
 * space is reserved for WAL, because a primary that cannot write WAL shuts down, and then reads fail too.
 */
export const diskFullError = (member: string): RouterFailure =>
  error(
    '53100',
    `the disk of ${member}, the primary, is full: No space left on device`,
    'Reads go on. So do DELETE, TRUNCATE, DROP and VACUUM.',
    'Free some space. Writes then continue automatically.',
  );
/**
 * Rejects a write in a standby cluster, which is a read-only cluster that replicates from the cluster at
 * `primaryClusterAddress`. The write fails at once, because there is no primary to wait for.
 */
export const standbyClusterWriteError = (primaryClusterAddress: string): RouterFailure =>
  error(
    '25006',
    `this is a standby cluster and takes no writes: its primary cluster is at ${primaryClusterAddress}`,
    'Only plain reads and READ ONLY transactions can run here.',
    `Connect to ${primaryClusterAddress}. If that cluster is lost, promote this one with \`understudy standby promote\`.`,
  );
/**
 * Rejects a read at consistency level `strong` or `session` in a standby cluster, which cannot know the newest commits
 * of the cluster that it replicates from.
 */
export const consistencyUnsupportedOnStandbyError = (primaryClusterAddress: string): RouterFailure =>
  error(
    '55000',
    `this standby cluster follows ${primaryClusterAddress} and cannot know its newest commits, so it has no reads at level strong or session`,
    undefined,
    "SET understudy.consistency = 'eventual' or 'bounded', or read from the primary cluster.",
  );
/**
 * Rejects a statement because the maximum number of statements (the `maxHeld` option) is already waiting for a primary.
 */
export const tooManyWaitingForPrimaryError = (): RouterFailure =>
  error('53400', 'too many statements are already waiting for a primary');
export const noServerAvailableError = (reason: string): RouterFailure =>
  error('57P03', `no server can take this statement: ${reason}`);
export const poolQueueFullError = (): RouterFailure =>
  error('53300', 'too many clients are already waiting for a server connection');
/**
 * `limit` is the router's limit that has been reached, if any. `limit.pinned` counts the connections among `limit.used`
 * that sessions keep between their transactions.
 */
export function poolQueueTimeoutError(
  waitedMs: number,
  limit?: { readonly setting: string; readonly used: number; readonly pinned: number },
): RouterFailure {
  const setting = limit ? `proxy.${limit.setting}` : 'max_connections or the CONNECTION LIMIT';
  return error(
    '53300',
    `no server connection became free within ${waitedMs} ms`,
    limit
      ? `The ${limit.used} connections that ${setting} allows for this statement are in use.`
      : 'The server refuses further connections, or is slow to accept them.',
    limit && limit.pinned * 2 > limit.used
      ? `Sessions are pinned to ${limit.pinned} of them. Use fewer such sessions, or raise ${setting}. "understudy activity list --pinned" lists them with their reasons.`
      : `Shorten the transactions, or raise ${setting}. "understudy activity list" shows who holds the connections.`,
  );
}
/** The error is `FATAL` if the session has the state already. */
export const tooManyPinsError = (severity: 'ERROR' | 'FATAL', role: string): RouterFailure =>
  new RouterFailure(
    {
      severity,
      code: '53300',
      message: `too many sessions keep a server connection for role "${role}" to get another`,
      detail:
        'Session state such as LISTEN, an advisory lock or a temporary table needs a connection of its own, and the remaining ones are reserved for clients that need no such state.',
      hint: 'Use fewer such sessions, or raise proxy.maxServerConnections or proxy.databaseConnections. "understudy activity list --pinned" lists them with their reasons.',
    },
    'router',
  );
export const connectionReclaimedError = (): RouterFailure =>
  fatal(
    '53300',
    'terminating idle connection because other clients need its server connection',
    'The session has called pg_backend_pid(), or a function of an extension that may keep state. Reconnect, or raise proxy.maxServerConnections.',
  );
export const tooManyPreparedStatementsError = (limit: number, limitBytes: number): RouterFailure =>
  error(
    '54000',
    'too many prepared statements',
    `The router allows ${limit} named statements for each connection, with ${limitBytes} bytes in total.`,
    'Close statements that are no longer needed, or run DEALLOCATE ALL.',
  );
export const tooManyResetsError = (limit: number): RouterFailure =>
  error('54000', `a query string may reset startup settings at most ${limit} times`);
export const messageTooLargeError = (bytes: number, limitBytes: number): RouterFailure =>
  error(
    '54000',
    `message of ${bytes} bytes is too large`,
    `The router accepts messages of up to ${limitBytes} bytes.`,
    'Split the statement, or use COPY.',
  );
/** The cause of a cancellation, in the words of PostgreSQL's message (ProcessInterrupts in postgres.c). */
export type CancelCause = 'user request' | 'statement timeout';
export const queryCanceledError = (cause: CancelCause): RouterFailure =>
  new RouterFailure({ severity: 'ERROR', code: '57014', message: `canceling statement due to ${cause}` });

/**
 * The transaction certainly did not commit, and could not continue on another server for this `reason`. SQLSTATE 40001
 * makes drivers and frameworks run the whole transaction again.
 */
export const transactionLostError = (reason: string): RouterFailure =>
  error(
    '40001',
    'the transaction could not continue on another server, and is rolled back',
    `It could not continue because ${reason}.`,
    'Run the transaction again.',
  );
/** See hidden-resets.ts. */
export const hiddenResetError = (): RouterFailure =>
  new RouterFailure({
    severity: 'ERROR',
    code: '40001',
    message: 'could not return a setting to the value from the connection string',
    detail: 'The statement has reset it on a connection that logged in without that value.',
    hint: 'Run the transaction again.',
  });
/** A pinned session cannot move to a connection that logs in with its startup settings, so no retry would succeed. */
export const hiddenResetWhilePinnedError = (): RouterFailure =>
  fatal(
    '55000',
    'terminating connection because a setting could not return to the value from the connection string',
    'The transaction is rolled back. Connect again and repeat it.',
  );
/** No connection was lost, so the client may go on as after any serialization failure. */
export const replicaReadConflictError = (reason: string): RouterFailure =>
  new RouterFailure({
    severity: 'ERROR',
    code: '40001',
    message: 'could not serialize access after a read on a replica',
    detail: `The transaction could not continue because ${reason}.`,
    hint: 'Run the transaction again.',
  });
/** Like {@link transactionLostError}, for a transaction that no framework may run again by itself. */
export const transactionWithEffectsLostError = (reason: string): RouterFailure =>
  error(
    '57P01',
    'the server was lost: the transaction is rolled back, but may have had effects outside the database',
    `It could not continue because ${reason}.`,
    'Check those effects before you run the transaction again.',
  );
/**
 * The primary was lost before it confirmed a commit. `reason` explains why the router cannot find out whether the
 * transaction committed.
 */
export const commitOutcomeUnknownError = (reason: string): RouterFailure =>
  error(
    '08007',
    'the primary was lost before it confirmed: the outcome of the transaction is unknown',
    `It may or may not be committed: ${reason}.`,
    'Check the data before you run it again.',
  );
/** The transaction committed on the primary, but the wait for synchronous standbys was cancelled. */
export const commitNotReplicatedError = (): RouterFailure =>
  error(
    '08007',
    'the wait for replicas was cancelled: the outcome of the transaction is unknown',
    'It is committed on the primary, but a failover may lose it.',
    'Check the data before you run it again.',
  );
export const settingsNotStoredError = (): RouterFailure =>
  error(
    '08007',
    'the cluster has not confirmed the change of ALTER SYSTEM: its outcome is unknown',
    'The primary has the change, but a failover may lose it.',
    'See `understudy status`, and run the statement again.',
  );
/** The session has lost `lostState` with a server, and is closed. 08007 means that a commit is in doubt as well. */
export const sessionStateLostError = (
  lostState: readonly string[],
  severity: 'ERROR' | 'FATAL',
  code: '57P01' | '08007',
): RouterFailure =>
  new RouterFailure({
    severity,
    code,
    message: `terminating connection because the primary was lost, and with it session state: ${lostState.join(', ')}`,
    ...(code === '08007' && { detail: 'The outcome of the last transaction is unknown.' }),
    hint: 'Connect again.',
  });
/** The client has gone on after the loss of a write, without a ROLLBACK or a BEGIN. */
export const lostWriteIgnoredError = (): RouterFailure =>
  fatal(
    '57P01',
    'terminating connection because its last write may be lost: this statement was not run',
    'Connect again. After such an error, ROLLBACK or BEGIN keeps the connection.',
  );
export const sessionLockOnReplicaError = (): RouterFailure =>
  fatal(
    '0A000',
    'terminating connection because it took an advisory lock on a replica, where it excludes no other client',
    'Take the lock on the primary, without the hint understudy:replica.',
  );
export const stateOnReplicaError = (): RouterFailure =>
  fatal(
    '40001',
    'terminating connection because a definition that has just changed left session state on a replica',
    'Connect again, and repeat the transaction.',
  );
/** The backend that ran the statement crashed. The statement is not retried, because it may have caused the crash. */
export const backendCrashedError = (): RouterFailure =>
  error(
    '57P02',
    'the server process that ran this statement was killed, and the server restarted',
    'The usual cause is that the machine ran out of memory. The statement is not run again, because it may be the reason.',
    'Reduce the memory that it needs (work_mem, fewer rows at once), then run it again.',
  );
/** The server was lost after part of a result had reached the client, so the read cannot be retried. */
export const readInterruptedError = (): RouterFailure =>
  error('40001', 'the server was lost while it sent the rows of this statement', undefined, 'Run it again.');
/** A replica's agent has ended a read for which replay waited. PostgreSQL uses the same SQLSTATE for such conflicts. */
export const replayConflictError = (member: string, reason: string): RouterFailure =>
  error(
    '40001',
    `the read held back replay on the replica ${member}, and was cancelled because ${reason}`,
    undefined,
    'Run it again. With /* understudy:primary */ it runs on the primary, where it is never cancelled.',
  );
export const inFailedTransactionError = (): RouterFailure =>
  new RouterFailure({
    severity: 'ERROR',
    code: '25P02',
    message: 'current transaction is aborted, commands ignored until end of transaction block',
  });
/** A `SET` or `SHOW understudy.…` was sent in the same request as other statements. */
export const routerCommandNotAloneError = (): RouterFailure =>
  error(
    '0A000',
    'a statement about understudy.* must be sent on its own, not in one query string or pipeline group with other statements',
  );
