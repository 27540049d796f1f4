// Runs another program in the foreground, with the environment variables that connect it to the cluster.

import { spawn } from 'node:child_process';
import { constants } from 'node:os';
import { type ExitCode, UnderstudyError } from '@understudy/core/cluster';
import type { ScriptLogin } from '@understudy/postgres/client';
import type { CommandContext } from '../context/command-context.ts';

/** Splits a URL from the API. Its password is empty if Understudy does not know it. */
export function parseConnectionUrl(text: string): ScriptLogin {
  const url = new URL(text);
  return {
    host: url.hostname.replaceAll(/[[\]]/g, ''),
    port: Number(url.port || 5432),
    user: decodeURIComponent(url.username),
    password: decodeURIComponent(url.password),
    database: decodeURIComponent(url.pathname.slice(1)) || 'postgres',
  };
}

/**
 * Returns the program's exit code, or 128 plus the number of the signal that ended it. The login is passed in
 * DATABASE_URL and libpq's variables, because every account on the machine can read a process's arguments. Throws
 * `missing-program`.
 */
export async function runConnectedProgram(
  context: CommandContext,
  url: string,
  [program, ...args]: readonly [string, ...string[]],
): Promise<ExitCode> {
  const { host, port, user, password, database } = parseConnectionUrl(url);
  const env = {
    ...context.env,
    DATABASE_URL: url,
    PGHOST: host,
    PGPORT: String(port),
    PGUSER: user,
    // Without a password, libpq uses the caller's PGPASSWORD or ~/.pgpass, or prompts.
    ...(password === '' ? {} : { PGPASSWORD: password }),
    PGDATABASE: database,
  };
  const child = spawn(program, args, { stdio: 'inherit', env, cwd: context.cwd });
  // A terminal sends Ctrl-C to the program itself, and psql uses it to cancel a statement.
  context.trapInterrupts();
  const isOnTerminal = process.stdin.isTTY || process.stderr.isTTY;
  for (const signal of isOnTerminal ? (['SIGTERM'] as const) : (['SIGTERM', 'SIGINT'] as const))
    process.on(signal, () => child.kill(signal));
  return await new Promise<ExitCode>((resolve, reject) => {
    child.once('error', error =>
      reject(new UnderstudyError('missing-program', { program, hint: error.message }, { cause: error })),
    );
    child.once('exit', (code, signal) => resolve((code ?? 128 + constants.signals[signal!]) as ExitCode));
  });
}
