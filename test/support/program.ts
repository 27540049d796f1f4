import { type ChildProcess, spawn } from 'node:child_process';

export interface Outcome {
  readonly code: number | null;
  readonly stdout: string;
  readonly stderr: string;
}

/** Throws with what it said when it did not end well. */
export function expectDone({ code, stdout, stderr }: Outcome): void {
  if (code !== 0) throw new Error(`it ended with ${code}: ${stdout}${stderr}`);
}

/** Runs a program to its end, at most `limitMs`. */
export function run(
  command: string,
  args: readonly string[],
  options: { env?: NodeJS.ProcessEnv; cwd?: string; input?: string; limitMs?: number } = {},
): Promise<Outcome> {
  return outcomeOf(
    spawn(command, args, { ...(options.cwd ? { cwd: options.cwd } : {}), env: { ...process.env, ...options.env } }),
    options.input,
    options.limitMs ?? 120_000,
  );
}

/** `input` null: whoever has the child writes to it. */
export function outcomeOf(child: ChildProcess, input: string | null | undefined, limitMs: number): Promise<Outcome> {
  return new Promise((resolve, reject) => {
    let stdout = '';
    let stderr = '';
    child.stdout?.on('data', (data: Buffer) => (stdout += data.toString()));
    child.stderr?.on('data', (data: Buffer) => (stderr += data.toString()));
    const timer = setTimeout(() => child.kill('SIGKILL'), limitMs);
    child.once('error', reject);
    child.once('close', code => {
      clearTimeout(timer);
      resolve({ code, stdout, stderr });
    });
    // A program that reads nothing may be gone before.
    child.stdin?.on('error', () => undefined);
    if (input !== null) child.stdin?.end(input ?? '');
  });
}
