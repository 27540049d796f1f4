// Runs PostgreSQL's programs and other tools as child processes, under the right account and with a clean environment.

import { spawn } from 'node:child_process';
import type { OsAccount } from './account.ts';

export interface CommandResult {
  readonly exitCode: number | null;
  readonly stdout: string;
  readonly stderr: string;
  readonly timedOut: boolean;
}

/** Only this many characters are kept from the end of a program's output, where errors appear. */
const OUTPUT_LIMIT_CHARS = 64 * 1024;

/**
 * Returns the environment for PostgreSQL's programs. PGDATA, PGHOST and the locale are not inherited, and messages are
 * in English.
 */
export function postgresEnvironment(): NodeJS.ProcessEnv {
  const { PATH, TZ, TMPDIR } = process.env;
  return {
    PATH: PATH ?? '/usr/bin:/bin',
    LC_ALL: 'C',
    ...(TZ === undefined ? {} : { TZ }),
    ...(TMPDIR === undefined ? {} : { TMPDIR }),
  };
}

/** Returns an environment in which the system's own utilities are found, even if PATH lacks their directories. */
export function withSystemPath(): NodeJS.ProcessEnv {
  return { PATH: `${postgresEnvironment()['PATH']}:/usr/bin:/bin` };
}

/** Returns the spawn options that run a child as the account. They are empty if the account is null. */
export function spawnOptionsForAccount(account: OsAccount | null): { uid?: number; gid?: number } {
  return account ? { uid: account.uid, gid: account.gid } : {};
}

/**
 * Runs a program to completion as the account, with `input` on stdin. Keeps the last 64 Ki characters of each output
 * stream, and kills the program after `timeoutMs` or on abort. Rejects only if the program cannot be started.
 */
export function runCommand(
  account: OsAccount | null,
  file: string,
  args: readonly string[],
  options: {
    readonly timeoutMs: number;
    /** If true, the timeout starts again whenever the program writes to stderr. */
    readonly logsProgress?: boolean;
    readonly input?: string;
    readonly cwd?: string;
    readonly signal?: AbortSignal | undefined;
    readonly env?: NodeJS.ProcessEnv;
  },
): Promise<CommandResult> {
  return new Promise((resolve, reject) => {
    const child = spawn(file, args, {
      ...spawnOptionsForAccount(account),
      cwd: options.cwd ?? '/',
      env: { ...postgresEnvironment(), ...options.env },
      stdio: ['pipe', 'pipe', 'pipe'],
    });
    let stdout = '';
    let stderr = '';
    let timedOut = false;
    const kill = (): boolean => child.kill('SIGKILL');
    const timer = setTimeout(() => {
      timedOut = true;
      kill();
    }, options.timeoutMs);
    options.signal?.addEventListener('abort', kill, { once: true });
    if (options.signal?.aborted) kill();
    child.stdout.setEncoding('utf8').on('data', (text: string) => {
      stdout = (stdout + text).slice(-OUTPUT_LIMIT_CHARS);
    });
    child.stderr.setEncoding('utf8').on('data', (text: string) => {
      if (options.logsProgress) timer.refresh();
      stderr = (stderr + text).slice(-OUTPUT_LIMIT_CHARS);
    });
    const cleanUp = (): void => {
      clearTimeout(timer);
      options.signal?.removeEventListener('abort', kill);
    };
    child.once('error', error => {
      cleanUp();
      reject(error);
    });
    child.once('close', exitCode => {
      cleanUp();
      resolve({ exitCode, stdout, stderr, timedOut });
    });
    // Ignore EPIPE: if the program exits without reading its input, the exit code reports the failure.
    child.stdin.on('error', () => undefined);
    child.stdin.end(options.input ?? '');
  });
}
