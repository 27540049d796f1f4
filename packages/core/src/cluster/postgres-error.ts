// The error type and error codes of the packages `postgres` and `os`.

/** Stable codes for failures of one PostgreSQL server. The catalog of user-facing errors maps them to explanations. */
export type PostgresErrorCode =
  /** There are no binaries for this platform, or none in the given directory. */
  | 'binaries-not-found'
  /** The binaries exist but do not run. */
  | 'binaries-unusable'
  | 'version-unsupported'
  /** Running as root and neither `postgres` nor `nobody` exists. */
  | 'no-unprivileged-account'
  /** The account that runs PostgreSQL cannot enter the requested directory. */
  | 'data-directory-unreachable'
  /** The directory exists, but is not a data directory that Understudy manages. */
  | 'data-directory-foreign'
  /** The data directory was made by another major version. */
  | 'data-directory-version'
  | 'data-directory-corrupt'
  /**
   * The data directory was about to start as a primary, although it last ran as a standby or is a base backup that has
   * not been recovered. Starting it would write WAL on another server's timeline.
   */
  | 'standby-data-directory'
  | 'initdb-failed'
  | 'port-in-use'
  | 'already-running'
  | 'not-running'
  | 'start-failed'
  | 'start-timeout'
  /** A process of the server cannot be found, or survived SIGKILL until the timeout, as it does on a hung disk. */
  | 'fence-incomplete'
  /** The server did not respond before the timeout. */
  | 'server-unresponsive'
  /** The server is starting or shutting down, and rejects connections. */
  | 'server-not-accepting'
  | 'connection-refused'
  | 'authentication-failed'
  | 'query-failed'
  | 'timeline-unavailable'
  | 'isolate-timeout'
  | 'settings-not-in-force'
  | 'clone-aborted'
  | 'clone-failed'
  | 'clone-unverified'
  | 'system-identifier-mismatch'
  | 'disk-full'
  | 'rewind-impossible'
  | 'rewind-failed'
  | 'archive-too-large';

/**
 * An error from operating a PostgreSQL server. `code` is stable, `message` describes what happened, and `detail`
 * carries output such as a log tail or a tool's stderr.
 */
export class PostgresError extends Error {
  override readonly name = 'PostgresError';
  readonly code: PostgresErrorCode;
  readonly detail: string | null;

  constructor(
    code: PostgresErrorCode,
    message: string,
    options: { readonly detail?: string; readonly cause?: unknown } = {},
  ) {
    super(message, options.cause === undefined ? undefined : { cause: options.cause });
    this.code = code;
    this.detail = options.detail ?? null;
  }
}

/**
 * Formats an error on one line: the message, then up to three lines of the detail in parentheses. If the detail is a
 * server log, only the error lines are used, since the other lines are hints and shutdown messages. Otherwise the first
 * lines of the detail are used.
 */
export function formatErrorWithDetail({
  message,
  detail,
}: {
  readonly message: string;
  readonly detail?: string | null;
}): string {
  if (!detail) return message;
  const lines = detail.trim().split('\n');
  const errors = lines.flatMap(line => /\b(?:ERROR|FATAL|PANIC|DETAIL):\s+(.*)/.exec(line)?.[1] ?? []);
  return `${message} (${(errors.length > 0 ? errors : lines).slice(0, 3).join('; ')})`;
}
