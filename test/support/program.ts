import { type ChildProcess, spawn } from 'node:child_process';
import { type OsAccount, spawnOptionsForAccount } from '@understudy/os';

export interface ProcessResult {
  readonly code: number | null;
  readonly stdout: string;
  readonly stderr: string;
}

/** Throws an error with the program's output unless it exited with code 0. */
export function expectSuccess({ code, stdout, stderr }: ProcessResult): void {
  if (code !== 0) throw new Error(`it ended with ${code}: ${stdout}${stderr}`);
}

/** Runs a program to completion. It is killed after `timeoutMs`. */
export function run(
  command: string,
  args: readonly string[],
  options: {
    env?: NodeJS.ProcessEnv;
    cwd?: string;
    input?: string;
    timeoutMs?: number;
    account?: OsAccount | null;
  } = {},
): Promise<ProcessResult> {
  return waitForExit(
    spawn(command, args, {
      ...spawnOptionsForAccount(options.account ?? null),
      ...(options.cwd ? { cwd: options.cwd } : {}),
      env: { ...process.env, ...options.env },
    }),
    options.input,
    options.timeoutMs ?? 120_000,
  );
}

/**
 * Collects a child's output until it exits, and kills it after `timeoutMs`. If `input` is null, stdin stays open for
 * the caller to write to.
 */
export function waitForExit(
  child: ChildProcess,
  input: string | null | undefined,
  timeoutMs: number,
): Promise<ProcessResult> {
  return new Promise((resolve, reject) => {
    let stdout = '';
    let stderr = '';
    child.stdout?.on('data', (data: Buffer) => (stdout += data.toString()));
    child.stderr?.on('data', (data: Buffer) => (stderr += data.toString()));
    const timer = setTimeout(() => child.kill('SIGKILL'), timeoutMs);
    child.once('error', reject);
    child.once('close', code => {
      clearTimeout(timer);
      resolve({ code, stdout, stderr });
    });
    // A program that reads no input may exit before it is written.
    child.stdin?.on('error', () => undefined);
    if (input !== null) child.stdin?.end(input ?? '');
  });
}
