// Finds an application's reads in the log of a PostgreSQL server that runs with `log_statement = all`. This module
// uses none of the router's code, because its counts are the check of the router's.

/** After the time and the process ID: the role, the virtual transaction ID, and the transaction ID or 0. */
export const LOG_LINE_PREFIX = '%m [%p] %q%u %v %x ';

/** PostgreSQL puts a tab after each line break within a message. `execute fetch from` continues a portal. */
const STATEMENT =
  /^[^\t[]+\[(\d+)\] (\S+) (\S+) (\d+) LOG: {2}(?:statement|execute (?!fetch from )[^:]+): (.*(?:\n\t.*)*)/gm;

const QUERY = /^[\s(]*(select|with|values|table|declare)\b/i;
const WRITE = /\b(insert\s+into|delete\s+from|merge\s+into|update\s+\S+\s+(as\s+\S+\s+)?set)\b/i;
const ROW_LOCK = /\bfor\s+(no\s+key\s+|key\s+)?(update|share)\b/i;
/** A SELECT that calls one of these is a command to the session, like SET or LOCK. */
const SESSION_FUNCTION = /\b(set_config|nextval|setval|currval|lastval|pg_(try_)?advisory_\w+)\s*\(/i;

export interface LoggedStatements {
  /** The application's reads in transactions that did not write or lock rows. */
  readonly reads: string[];
  readonly readsInWriteTransactions: string[];
  /** SELECTs that are commands to the session. They are not part of the share, but the router's counters have them. */
  readonly sessionCalls: string[];
  /**
   * Session calls in a transaction that the router rolled back before any read, to continue it on the primary. That
   * server's log has them too, and the router counts them once.
   */
  readonly movedSessionCalls: string[];
  /** The application's writes, settings and transaction control. */
  readonly others: string[];
  /** Statements that ran under the application's role, but that the application did not send. */
  readonly routerQueries: string[];
}

/** Sorts the statements that `role` ran. `sent` holds the texts that the application has sent. */
export function readServerLog(log: string, role: string, sent: ReadonlySet<string>): LoggedStatements {
  const statements = [...log.matchAll(STATEMENT)]
    .filter(([, , user]) => user === role)
    .map(([, pid, , virtualXid, xid, lines = '']) => {
      const text = lines.replaceAll('\n\t', '\n');
      const code = text.replace(/'[^']*'|\/\*.*?\*\/|--[^\n]*/gs, ' ');
      // A statement is logged before it runs, so the ID shows only the earlier writes of its transaction.
      return { transaction: `${pid} ${virtualXid}`, text, code, hasXid: xid !== '0' };
    });
  const writers = new Set(
    statements.filter(s => s.hasXid || WRITE.test(s.code) || ROW_LOCK.test(s.code)).map(s => s.transaction),
  );
  const moved = new Set(statements.filter(s => s.text === 'ROLLBACK' && !sent.has(s.text)).map(s => s.transaction));
  for (const { transaction, text, code } of statements)
    if (sent.has(text) && QUERY.test(code) && !SESSION_FUNCTION.test(code)) moved.delete(transaction);
  const sorted: LoggedStatements = {
    reads: [],
    readsInWriteTransactions: [],
    sessionCalls: [],
    movedSessionCalls: [],
    others: [],
    routerQueries: [],
  };
  for (const { transaction, text, code } of statements) {
    // The router sends the application's BEGIN in its own words.
    if (!sent.has(text) && !/^BEGIN[^;]*$/.test(text)) sorted.routerQueries.push(text);
    else if (!QUERY.test(code) || WRITE.test(code)) sorted.others.push(text);
    else if (SESSION_FUNCTION.test(code))
      sorted[moved.has(transaction) ? 'movedSessionCalls' : 'sessionCalls'].push(text);
    else if (writers.has(transaction)) sorted.readsInWriteTransactions.push(text);
    else sorted.reads.push(text);
  }
  return sorted;
}
