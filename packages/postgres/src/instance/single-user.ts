// Runs SQL and recovery in PostgreSQL's single-user mode, so that a data directory can be prepared before any client
// can connect.

import { getInternalSessionSettings, PostgresError } from '@understudy/core/cluster';
import { type OsAccount, runCommand } from '@understudy/os';
import { AGENT_DATABASE } from '../client/credentials.ts';
import type { PostgresProvider } from '../install/provider.ts';

const DEFAULT_DATABASES = [AGENT_DATABASE, 'postgres', 'template1'];

/**
 * How long a single-user run may log nothing. Recovery from an archive logs each segment, but the checkpoint at its end
 * is silent.
 */
export const RECOVERY_SILENCE_TIMEOUT_MS = 3_600_000;

export interface SingleUserOptions {
  readonly provider: PostgresProvider;
  readonly account: OsAccount | null;
  readonly directory: string;
  readonly statements: readonly string[];
  /** The statements run in the first of these databases that exists. */
  readonly databases?: readonly string[];
  /** Additional settings for this run, as `name=value`. */
  readonly settings?: readonly string[];
  readonly signal?: AbortSignal | undefined;
}

export interface SingleUserResult {
  /** The end of the server's log output. */
  readonly log: string;
  /** The values of all result rows, as PostgreSQL printed them. */
  readonly values: readonly string[];
}

/**
 * Runs SQL in single-user mode, where no port is open. Statements are kept out of the log, because they contain
 * passwords. exit_on_error is set, because this mode otherwise continues after an error and exits with 0. Commits do
 * not wait for replicas. Throws `initdb-failed`, with the end of the server's log as detail.
 */
export async function runSingleUser(options: SingleUserOptions): Promise<SingleUserResult> {
  const { account, provider, directory, statements, databases = DEFAULT_DATABASES, signal } = options;
  const settings = [
    ...Object.entries(getInternalSessionSettings(provider.version.major)).map(entry => entry.join('=')),
    'exit_on_error=true',
    'log_statement=none',
    'log_min_error_statement=panic',
    'password_encryption=scram-sha-256',
    'search_path=pg_catalog',
    // Callers parse the log messages of recovery.
    'log_min_messages=warning',
    'log_checkpoints=off',
    'synchronous_standby_names=',
    ...(options.settings ?? []),
  ];
  const input = statements.map(statement => `${statement};\n\n`).join('');
  let log = '';
  for (const database of databases) {
    const { exitCode, stdout, stderr } = await runCommand(
      account,
      provider.postgres,
      ['--single', '-j', ...settings.flatMap(setting => ['-c', setting]), '-D', directory, '--', database],
      { input, timeoutMs: RECOVERY_SILENCE_TIMEOUT_MS, logsProgress: true, signal },
    );
    // Keep the log of every attempt. Recovery runs before the database is opened, so the recovery messages may come
    // from an attempt that then failed because the database does not exist.
    log += stderr;
    if (exitCode === 0)
      return { log, values: [...stdout.matchAll(/^\s+\d+: \w+ = "(.*)"\s+\(typeid/gm)].map(match => match[1]!) };
    if (!stderr.includes(`database "${database}" does not exist`)) break;
  }
  throw new PostgresError('initdb-failed', `setting the roles in ${directory} failed`, { detail: log.trim() });
}

/** Quotes a password as an SQL literal that ends neither a dollar-quoted block nor the statement's input. */
export function quotePasswordLiteral(value: string): string {
  return `E'${value.replaceAll(/['\\$\n]/g, character => `\\x${Buffer.from(character).toString('hex')}`)}'`;
}
