// Converts the low-level errors of the PostgreSQL layer into the user-facing errors of the error catalog.

import {
  type ErrorCode,
  formatErrorWithDetail,
  PostgresError,
  type PostgresErrorCode,
  UnderstudyError,
} from '@understudy/core/cluster';

/** The user-facing code for each PostgresError code. Errors that are not listed keep their own message. */
const USER_ERROR_CODES: Partial<Record<PostgresErrorCode, ErrorCode>> = {
  'binaries-not-found': 'no-binaries',
  'binaries-unusable': 'no-binaries',
  'version-unsupported': 'no-binaries',
  'no-unprivileged-account': 'no-account',
  'data-directory-unreachable': 'data-unreachable',
  'data-directory-version': 'wrong-pg-version',
  'data-directory-foreign': 'not-our-directory',
};

/** True on a Linux with musl, where neither the embedded PostgreSQL nor conda-forge's runs. */
const lacksGlibc = (): boolean =>
  process.platform === 'linux' &&
  !(process.report.getReport() as { header: { glibcVersionRuntime?: string } }).header.glibcVersionRuntime;

/** Converts a PostgresError with a listed code into an UnderstudyError. Any other error is returned unchanged. */
export function toUserError(error: unknown, details: Readonly<Record<string, string | number>>): unknown {
  if (!(error instanceof PostgresError)) return error;
  const code = USER_ERROR_CODES[error.code];
  if (!code) return error;
  return new UnderstudyError(
    code === 'no-binaries' && lacksGlibc() ? 'no-binaries-without-glibc' : code,
    { platform: `${process.platform}-${process.arch}`, why: formatErrorWithDetail(error), ...details },
    { cause: error },
  );
}

/**
 * Converts a PostgresError from creating, verifying or restoring a backup into an UnderstudyError. Any other error is
 * returned unchanged.
 */
export function toBackupError(error: unknown, path: string): unknown {
  if (!(error instanceof PostgresError)) return error;
  const reason = formatErrorWithDetail(error);
  switch (error.code) {
    case 'data-directory-foreign':
      return new UnderstudyError('backup-exists', { path }, { cause: error });
    case 'clone-unverified':
      return new UnderstudyError('bad-backup', { path, why: reason }, { cause: error });
    case 'data-directory-version':
      return new UnderstudyError('backup-version', { why: reason }, { cause: error });
    default:
      return new UnderstudyError('backup-failed', { why: reason }, { cause: error });
  }
}
