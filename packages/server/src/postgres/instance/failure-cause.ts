// Finds in PostgreSQL's log why a postmaster has exited. The results leave out times and process IDs, so that a failure
// that repeats has the same text each time.

const LOG_ENTRY = /\b(LOG|WARNING|ERROR|FATAL|PANIC|DETAIL|HINT):\s+(.*)/;
/** Errors that a server sends to a client that connects at the wrong time. They are never why it exits. */
const CLIENT_ERROR = /^(the database system is|terminating connection|terminating \w+ process)/;
/** PostgreSQL logs some causes at level LOG, before a FATAL that only says that it gives up. */
const LOGGED_CAUSE = /^(could not|invalid|syntax error|unrecognized)|is outside the valid range|terminated by signal/;
const EXIT_CAUSE = /terminated by signal|shutdown request|performing immediate shutdown/;
const MAX_ENTRIES = 3;
const MAX_LENGTH = 600;

interface LogEntry {
  readonly level: string;
  readonly text: string;
}

function parseEntries(log: string): readonly LogEntry[] {
  return log.split('\n').flatMap(line => {
    const [, level, text] = LOG_ENTRY.exec(line) ?? [];
    return level && text ? [{ level, text: text.replace(/ \(PID \d+\)/, '') }] : [];
  });
}

function formatEntries(entries: readonly LogEntry[]): string {
  return entries.map(({ level, text }) => `${level}: ${text.replace(/\.$/, '')}`).join('; ');
}

/** Returns PostgreSQL's own words for a failed start, from the log of that start, or null if the log has none. */
export function findStartFailureCause(log: string): string | null {
  const entries = parseEntries(log);
  const isFatal = ({ level, text }: LogEntry): boolean => /FATAL|PANIC/.test(level) && !CLIENT_ERROR.test(text);
  const isLoggedCause = ({ level, text }: LogEntry): boolean => level === 'LOG' && LOGGED_CAUSE.test(text);
  const fatalIndex = entries.findLastIndex(isFatal);
  if (fatalIndex === -1) {
    // Before its logging is set up, the postmaster prints plain lines, such as `postgres: could not access ...`.
    const cause = formatEntries(entries.filter(isLoggedCause).slice(-MAX_ENTRIES)) || log.trim().split('\n').at(-1);
    return cause?.replace(/^.*?(?=\bLOG:)/, '').slice(0, MAX_LENGTH) || null;
  }
  const detail = entries.slice(fatalIndex + 1, fatalIndex + 2).filter(({ level }) => level === 'DETAIL');
  const earlier = entries.slice(0, fatalIndex).filter(isLoggedCause).slice(-1);
  return formatEntries([entries[fatalIndex]!, ...detail, ...earlier]).slice(0, MAX_LENGTH);
}

/**
 * Returns why a running server exited, or null if the end of its log does not say. DETAIL lines are left out, because
 * they can quote a client's statement.
 */
export function findExitCause(log: string): string | null {
  const causes = parseEntries(log).filter(
    ({ level, text }) => level === 'PANIC' || (level === 'LOG' && EXIT_CAUSE.test(text)),
  );
  return formatEntries(causes.slice(-MAX_ENTRIES)).slice(0, MAX_LENGTH) || null;
}
