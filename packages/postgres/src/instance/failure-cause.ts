// Finds in PostgreSQL's log why a postmaster has exited, or a replica does not stream. The results leave out times and
// process IDs, so that a failure that repeats has the same text each time.

const LOG_ENTRY = /\b(LOG|WARNING|ERROR|FATAL|PANIC|DETAIL|HINT|CONTEXT|STATEMENT):\s+(.*)/;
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
    // A tab continues the previous entry, whose text may come from a client.
    if (line.startsWith('\t')) return [];
    const [, level, text] = LOG_ENTRY.exec(line) ?? [];
    return level && text ? [{ level, text: text.replace(/^[0-9A-Z]{5}: | \(PID \d+\)/g, '') }] : [];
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

/** Returns the error with which the replay of WAL has ended a running replica, or null after any other exit. */
export function findReplayFailure(log: string): string | null {
  const hasFailed = parseEntries(log).some(({ text }) => /^startup process (exited|was terminated)/.test(text));
  return hasFailed ? findStartFailureCause(log) : null;
}

/**
 * The errors with which PostgreSQL rejects the contents of a data directory, from xlogrecovery.c, xlog.c, xlogutils.c,
 * bufmgr.c, slru.c, slot.c, twophase.c, origin.c, relmapper.c and the redo functions. An error that is not listed here
 * never leads to a new copy.
 */
const DATA_FAULTS: readonly RegExp[] = [
  /^could not (locate (a valid|required) checkpoint record|find redo location)/,
  /^invalid (checkpoint record|redo (record )?in|next transaction ID|data in (history )?file)/,
  /^(control file contains invalid|incorrect checksum in control file|syntax error in history file)/,
  /^(requested timeline \d+ (is not a child|does not contain)|unexpected (previous )?timeline ID)/,
  /^(WAL contains references to invalid pages|WAL ends before|invalid page in block)/,
  /^(invalid (lp|max offset number)|failed to add (tuple|new item)|corrupted (page pointers|line pointer))/,
  /^could not access status of transaction .*(No such file or directory|read too few bytes)/,
  /^(checksum mismatch for replication slot|replication slot file .* has (wrong magic|corrupted))/,
  /^replication (slot )?checkpoint has wrong/,
  /^(corrupted two-phase state|calculated CRC checksum does not match|relation mapping file .* contains)/,
  /^could not read (file|blocks? .* in file) .*: read (only )?\d+ of \d+/,
  // pg_wal and the tablespaces are left out, because they may be on a volume that is not mounted yet.
  /^could not open (file|directory) "(base|global|pg_(?!wal|tblspc)\w+)(\/[^"]*)?": No such file or directory/,
];

/** After one of these, intact data can look damaged, because PostgreSQL was unable to read it. */
const SYSTEM_ERROR =
  /: (Permission denied|Too many open files|Cannot allocate memory|Input\/output error)|^out of memory/;

/** Returns PostgreSQL's words if it exited because its data is damaged, and null for any other or an unknown cause. */
export function findDataFault(log: string): string | null {
  const entries = parseEntries(log);
  if (entries.some(({ text }) => SYSTEM_ERROR.test(text))) return null;
  const faults = entries.filter(({ level, text }, i) => {
    const next = entries[i + 1];
    const detail = next?.level === 'DETAIL' ? next.text : '';
    return /FATAL|PANIC/.test(level) && DATA_FAULTS.some(pattern => pattern.test(`${text} ${detail}`));
  });
  return formatEntries(faults.slice(-1)).slice(0, MAX_LENGTH) || null;
}

/**
 * Returns a symptom if the last start in this log has run out of WAL before its data was consistent, or else null. A
 * standby does not exit then. Without an upstream it waits forever.
 */
export function findMissingWal(log: string): string | null {
  const texts = parseEntries(log).map(({ text }) => text);
  const start = texts.findLastIndex(text => text.startsWith('starting PostgreSQL'));
  const run = start === -1 ? [] : texts.slice(start);
  if (run.some(text => text.startsWith('consistent recovery state reached') || SYSTEM_ERROR.test(text))) return null;
  const waits = run.filter(text => text.startsWith('waiting for WAL to become available'));
  return waits.length >= 2 ? `its WAL ends before its data is consistent (${waits.at(-1)})` : null;
}

/** The errors of walreceiver.c and libpqwalreceiver.c. */
const STREAMING_ERROR =
  /WAL stream|primary server|of the primary|between the primary and standby|walreceiver due to timeout/;

/** Returns the last error of a walreceiver in this part of a log, or null. */
export function findStreamingError(log: string): string | null {
  const errors = parseEntries(log).filter(({ level, text }) => level === 'FATAL' && STREAMING_ERROR.test(text));
  return formatEntries(errors.slice(-1)).slice(0, MAX_LENGTH) || null;
}

/** Returns true if a result of `findStreamingError` says that the upstream no longer has the WAL (walsender.c). */
export function isWalRemovedError(error: string): boolean {
  return /^FATAL: could not [\w ]+: ERROR: +requested WAL segment \S+ has already been removed/.test(error);
}
