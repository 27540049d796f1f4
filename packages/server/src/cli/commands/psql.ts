// `understudy psql`: runs psql against the router or a member, with a fallback for machines that have no psql.

import { spawn } from 'node:child_process';
import { existsSync, readdirSync } from 'node:fs';
import { delimiter, join } from 'node:path';
import { EXIT_CODES, type ExitCode, UnderstudyError } from '@understudy/core/cluster';
import type { SqlConnectionTarget } from '../client/api-client.ts';
import { connectToApi } from '../client/target.ts';
import type { CommandContext, CommonCliOptions } from '../context/command-context.ts';

export interface PsqlOptions extends CommonCliOptions {
  readonly role: SqlConnectionTarget;
  readonly args: readonly string[];
}

/** Directories in which Debian and Homebrew install the binaries of each major version. */
const VERSIONED_DIRECTORIES = ['/usr/lib/postgresql', '/opt/homebrew/opt', '/usr/local/opt'];

export async function run(context: CommandContext, options: PsqlOptions): Promise<ExitCode> {
  const url = new URL(await (await connectToApi(context, options, 'psql')).connectionUrl(options.role));
  const program = findPsql(context.env);
  if (program === null)
    return await (await import('./psql-fallback.ts')).runWithoutPsql(url.href, options.args, context.terminal);
  // Leave Ctrl-C to psql, which uses it to cancel a statement.
  context.trapInterrupts();
  const child = spawn(program, [...options.args], {
    stdio: 'inherit',
    env: { ...context.env, ...connectionEnvironment(url) },
  });
  return await new Promise<ExitCode>((resolve, reject) => {
    child.once('error', error =>
      reject(new UnderstudyError('missing-program', { program, hint: error.message }, { cause: error })),
    );
    // Pass on psql's exit code: 0 success, 1 fatal error, 2 connection lost, 3 script failed.
    child.once('exit', code => resolve((code ?? EXIT_CODES.error) as ExitCode));
  });
}

/**
 * Returns the connection parameters as libpq environment variables. They are not passed as arguments, because every
 * account on the machine can read a process's arguments. Flags given to psql take precedence over these variables.
 */
function connectionEnvironment(url: URL): Readonly<Record<string, string>> {
  return {
    PGHOST: url.hostname.replaceAll(/[[\]]/g, ''),
    PGPORT: url.port || '5432',
    PGUSER: decodeURIComponent(url.username),
    // Without a password in the URL, psql uses the caller's PGPASSWORD or ~/.pgpass, or prompts.
    ...(url.password === '' ? {} : { PGPASSWORD: decodeURIComponent(url.password) }),
    PGDATABASE: decodeURIComponent(url.pathname.slice(1)) || 'postgres',
  };
}

/** Looks for psql on PATH, then in the usual installation directories. Returns null if there is none. */
function findPsql(env: CommandContext['env']): string | null {
  const name = process.platform === 'win32' ? 'psql.exe' : 'psql';
  const installed = VERSIONED_DIRECTORIES.filter(existsSync).flatMap(parent =>
    readdirSync(parent)
      .sort()
      .reverse()
      .map(version => join(parent, version, 'bin')),
  );
  const directories = [...(env['PATH'] ?? '').split(delimiter).filter(Boolean), ...installed];
  return directories.map(directory => join(directory, name)).find(existsSync) ?? null;
}
