// Runs shell commands that the operator has configured, such as the one that fetches a backup.

import { spawn } from 'node:child_process';
import { once } from 'node:events';
import type { OsAccount } from './account.ts';
import { postgresEnvironment, spawnOptionsForAccount } from './command.ts';

const OUTPUT_TAIL_CHARS = 500;

/**
 * A shell script that runs the command in "$1", and kills the whole process group as soon as the script's standard
 * input closes. Standard input also closes if this Node.js process is killed, so the command cannot outlive this
 * process.
 */
const WRAPPER_SCRIPT = 'exec 3<&0; { cat <&3; kill -KILL 0; } >/dev/null 2>&1 & sh -c "$1" 2>&1 </dev/null 3<&-';

/**
 * Runs a configured shell command as PostgreSQL's account. No process started by the command outlives the call. If the
 * command fails, throws an error that contains the end of the output. If `signal` is aborted, throws the abort reason.
 */
export async function runConfiguredShellCommand(
  account: OsAccount | null,
  command: string,
  env: NodeJS.ProcessEnv,
  signal: AbortSignal,
): Promise<void> {
  signal.throwIfAborted();
  const child = spawn('sh', ['-c', WRAPPER_SCRIPT, 'sh', command], {
    ...spawnOptionsForAccount(account),
    cwd: '/',
    env: { ...postgresEnvironment(), ...env },
    detached: true,
    stdio: ['pipe', 'pipe', 'ignore'],
  });
  let outputTail = '';
  child.stdout.setEncoding('utf8').on('data', (text: string) => {
    outputTail = (outputTail + text).slice(-OUTPUT_TAIL_CHARS);
  });
  const terminate = (): void => {
    child.stdin.destroy();
    child.stdout.destroy();
  };
  signal.addEventListener('abort', terminate);
  const [code] = await once(child, 'close').finally(() => signal.removeEventListener('abort', terminate));
  signal.throwIfAborted();
  if (code !== 0)
    throw new Error(`the command ended with ${code ?? 'a signal'}: ${outputTail.trim().replaceAll(/\s+/g, ' ')}`);
}
