// The rule after a lost write: no further statement runs until the client shows that it has noticed.
//
// On one server, the closed connection stops a client that ignores errors. The router keeps the connection, so it must
// close it when such a client goes on as if its write were stored.

/** `in-transaction` lasts until the failed transaction ends. The write is `unacknowledged` if it ends with an error. */
export type LostWrite = 'none' | 'in-transaction' | 'unacknowledged';

/** What is known when the router is about to report an error of its own. */
export interface ReportedFailureFacts {
  readonly lostWrite: LostWrite;
  /** True if the client of one server would have lost its connection instead. */
  readonly standsForLostConnection: boolean;
  readonly isOutcomeUnknown: boolean;
  /** True if the transaction had written before the failure, or had already lost a write. */
  readonly hadWritten: boolean;
  /** True if the request runs a write, or only prepares one, which its driver then never sends. */
  readonly isWrite: boolean;
  readonly isCopy: boolean;
  /** True if the client is still in its failed transaction afterwards. */
  readonly isInTransaction: boolean;
  readonly client: 'psql' | 'dbd-pg' | 'other';
}

/** Returns `close` if the error must be FATAL, and otherwise the session's state after the error. */
export function decideOnReportedFailure(facts: ReportedFailureFacts): LostWrite | 'close' {
  const { lostWrite, client, isInTransaction } = facts;
  if (!facts.standsForLostConnection) return lostWrite;
  const losesWrite = facts.hadWritten || facts.isWrite || facts.isOutcomeUnknown;
  // Unless ON_ERROR_STOP is set, psql runs the rest of its script after an ERROR, and then exits with 0. DBD::Pg 3.16
  // rolls a failed transaction back in order to deallocate a statement, and then begins another one.
  const goesOnByItself = client === 'psql' || (client === 'dbd-pg' && isInTransaction);
  // psql stores an export in a file, and its script may delete those rows next.
  if (goesOnByItself && (losesWrite || facts.isCopy)) return 'close';
  if (!losesWrite) return lostWrite;
  return isInTransaction ? 'in-transaction' : 'unacknowledged';
}

/** The messages so far of a request that follows an unacknowledged lost write. */
export interface NextRequestFacts {
  /** The commands that the request runs, in order, and those that it runs or prepares. */
  readonly commands: readonly NextCommand[];
  readonly mentionedCommands: readonly NextCommand[];
  readonly runsUnknownSql: boolean;
  /** True for the statements with which a pool resets a connection between two of its users. */
  readonly isPoolReset: boolean;
}

export type NextCommand = 'begin' | 'rollback' | 'deallocate' | 'other';

/**
 * `acknowledges`: the request begins with ROLLBACK or BEGIN, or is a pool's reset. On one server the pool's next user
 * would get a new connection, and after a failed reset asyncpg raises that error in place of the write's.
 * `neutral`: it runs nothing that could depend on the write, as with the DEALLOCATE, Close and empty query that drivers
 * send by themselves. `close`: it must not run.
 */
export function decideAfterLostWrite(facts: NextRequestFacts): 'acknowledges' | 'neutral' | 'close' {
  const first = facts.commands.find(command => command !== 'deallocate');
  if (first === 'begin' || first === 'rollback') return 'acknowledges';
  if (facts.runsUnknownSql) return 'close';
  if (facts.isPoolReset) return 'acknowledges';
  return facts.mentionedCommands.includes('other') ? 'close' : 'neutral';
}
