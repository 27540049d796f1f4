// Starts and stops the external programs that the benchmark compares with, such as PgBouncer.

import { type ChildProcess, spawn, spawnSync } from 'node:child_process';
import { once } from 'node:events';
import { closeSync, openSync, readFileSync } from 'node:fs';
import { connect } from 'node:net';
import { until } from '../../test/support/wait.ts';

/** A peer's running process, whose output goes to a log file. */
export interface RunningServer {
  readonly pid: number;
  stop(): Promise<void>;
}

const START_TIMEOUT_MS = 20_000;
const STOP_TIMEOUT_MS = 5_000;

/**
 * Starts a program and waits until it accepts connections on the port. If it does not, rejects with the end of its log.
 */
export async function startServer(
  command: string,
  args: readonly string[],
  port: number,
  log: string,
  env: NodeJS.ProcessEnv = {},
): Promise<RunningServer> {
  const out = openSync(log, 'a');
  const child = spawn(command, args, { stdio: ['ignore', out, out], env: { ...process.env, ...env } });
  closeSync(out);
  try {
    await until(
      `${command} on port ${port}`,
      async () => (hasEnded(child) ? Promise.reject(new Error('it ended')) : await accepts(port)),
      START_TIMEOUT_MS,
    );
  } catch (error) {
    await stop(child, 'SIGKILL');
    throw new Error(`${command}: ${(error as Error).message}: ${readFileSync(log, 'utf8').trim().slice(-500)}`, {
      cause: error,
    });
  }
  return { pid: child.pid as number, stop: () => stop(child, 'SIGINT') };
}

const hasEnded = (child: ChildProcess): boolean => child.exitCode !== null || child.signalCode !== null;

async function stop(child: ChildProcess, signal: NodeJS.Signals): Promise<void> {
  if (hasEnded(child)) return;
  const ended = once(child, 'exit');
  child.kill(signal);
  const force = setTimeout(() => child.kill('SIGKILL'), STOP_TIMEOUT_MS);
  await ended;
  clearTimeout(force);
}

function accepts(port: number): Promise<true | null> {
  return new Promise(resolve => {
    const socket = connect({ host: '127.0.0.1', port });
    socket.once('connect', () => {
      socket.destroy();
      resolve(true);
    });
    socket.once('error', () => resolve(null));
  });
}

/** Returns the version that a program prints, or null if it is not installed. */
export function detectVersion(command: string, argument = '--version'): string | null {
  const result = spawnSync(command, [argument], { encoding: 'utf8' });
  if (result.error) return null;
  return /\d+(\.\d+)+/.exec(`${result.stdout}${result.stderr}`)?.[0] ?? 'unknown version';
}
