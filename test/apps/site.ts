// Runs the programs of a stack against one database address.

import { type ChildProcess, type StdioOptions, spawn } from 'node:child_process';
import { once } from 'node:events';
import { appendFileSync, closeSync, openSync, readFileSync } from 'node:fs';
import { connect } from 'node:net';
import { delimiter } from 'node:path';
import { expectSuccess, waitForExit } from '../support/program.ts';
import { systemPath } from '../support/requirements.ts';
import { until } from '../support/wait.ts';
import { condaBin } from './software.ts';
import type { Command, Site, Stack } from './stack.ts';

/** The slowest migrations take about a minute on an idle machine. */
const TIMEOUT_MS = 600_000;

export interface SiteOptions extends Omit<Site, 'run'> {
  readonly stack: Pick<Stack, 'software' | 'server'>;
  /** Receives the output of all programs. */
  readonly logFile: string;
}

export function createSite(options: SiteOptions): Site {
  return {
    ...options,
    async run(command) {
      const outcome = await waitForExit(start(options, command, ['ignore', 'pipe', 'pipe']), '', TIMEOUT_MS);
      appendFileSync(options.logFile, outcome.stdout + outcome.stderr);
      expectSuccess(outcome);
      return outcome.stdout;
    },
  };
}

/** Starts the stack's HTTP server, runs `work`, and ends the server with all its workers. */
export async function withServer<T>(options: SiteOptions, work: () => Promise<T>): Promise<T> {
  const log = openSync(options.logFile, 'a');
  const server = start(options, options.stack.server(createSite(options)), ['ignore', log, log]);
  closeSync(log);
  await once(server, 'spawn');
  const killGroup = (): void => {
    try {
      process.kill(-server.pid!, 'SIGKILL');
    } catch {
      // All processes of the group have exited.
    }
  };
  // The group is detached, so Ctrl-C does not reach it.
  const onSignal = (signal: NodeJS.Signals): void => {
    killGroup();
    process.kill(process.pid, signal);
  };
  process.once('SIGINT', onSignal).once('SIGTERM', onSignal);
  try {
    await until('the start of the application', async () => {
      if (server.exitCode === null) return (await isListening(options.httpPort)) || null;
      throw new Error(`the application has exited: ${readFileSync(options.logFile, 'utf8').slice(-2000)}`);
    });
    return await work();
  } finally {
    process.off('SIGINT', onSignal).off('SIGTERM', onSignal);
    killGroup();
    await until('the end of the application', async () => !(await isListening(options.httpPort)));
  }
}

/** Starts a program in a process group of its own, with the site's directory and variables. */
export function start(
  { stack, directory, httpPort, database }: SiteOptions,
  command: Command,
  stdio: StdioOptions,
): ChildProcess {
  const [program, ...args] = command.argv;
  const { conda } = stack.software;
  return spawn(program, args, {
    cwd: directory,
    stdio,
    detached: true,
    env: {
      PATH: [...(conda === undefined ? [] : [condaBin(conda)]), systemPath()].join(delimiter),
      HOME: directory,
      TMPDIR: directory,
      LANG: 'C.UTF-8',
      PORT: String(httpPort),
      DATABASE_URL: database.href,
      PGHOST: database.hostname,
      PGPORT: database.port,
      PGUSER: database.username,
      PGPASSWORD: database.password,
      PGDATABASE: database.pathname.slice(1),
      ...command.env,
    },
  });
}

function isListening(port: number): Promise<boolean> {
  const socket = connect(port, '127.0.0.1');
  return once(socket, 'connect')
    .then(
      () => true,
      () => false,
    )
    .finally(() => socket.destroy());
}
