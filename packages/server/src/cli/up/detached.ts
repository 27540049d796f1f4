// `up --detach`: starts the supervisor as a background process and waits until the cluster is healthy. The supervisor
// runs inside a shell loop, which restarts the supervisor if it is killed.

import { type ChildProcess, spawn } from 'node:child_process';
import { join } from 'node:path';
import { EXIT_CODES, type ExitCode, formatDuration, UnderstudyError } from '@understudy/core/cluster';
import { nullIfThrows } from '@understudy/os';
import { closeSync, existsSync, openSync, readdirSync, readFileSync, rmdirSync, rmSync } from '@understudy/os/fs';
import { ensureTraversableDirectory, inspectClusterDirectory } from '../../cluster-dir/directory.ts';
import { readImportStatus } from '../../cluster-dir/import-status.ts';
import { type ClusterPaths, clusterPaths } from '../../cluster-dir/paths.ts';
import { buildSupervisorEnvironment } from '../../supervisor/processes/environment.ts';
import { printConnectionInstructions } from '../client/connection-info.ts';
import type { CommandContext } from '../context/command-context.ts';
import { toImportStatusDocument } from '../output/import-view.ts';
import { createProgressView, type ProgressView } from '../output/progress-view.ts';
import { type DetachedSupervisorMessage, deserializeError, type ReadyCluster } from './background-messages.ts';

/**
 * How long the supervisor may go without sending any message. This does not limit the total startup time: a working
 * supervisor keeps reporting progress, and applies its own timeout.
 */
const INACTIVITY_TIMEOUT_MS = 180_000;
/** Number of log lines shown when the supervisor dies. */
const LOG_TAIL_LINES = 15;

/**
 * Starts a supervisor in a separate process and returns when the cluster is healthy. `args` is the supervisor's command
 * line, and defaults to the arguments of this process. Throws the error that the supervisor reports, or
 * `supervisor-failed`.
 */
export async function startDetached(
  directory: string,
  context: CommandContext,
  json: boolean,
  args: readonly string[] = process.argv.slice(2),
  hidesReleaseCheck = false,
): Promise<ExitCode> {
  const paths = clusterPaths(directory);
  await inspectClusterDirectory(paths);
  await ensureTraversableDirectory(paths.log);
  const logFile = join(paths.log, 'supervisor.log');
  const view = createProgressView(context.terminal);
  const child = spawnSupervisor(args, logFile);
  let ready: ReadyCluster | null;
  try {
    const show: ProgressView['show'] = event => {
      if (event.step !== 'release-check' || !hidesReleaseCheck) view.show(event);
    };
    ready = await waitUntilHealthy(child, show, logFile);
  } catch (error) {
    if (error instanceof UnderstudyError && error.code !== 'supervisor-failed') removeLogIfNoClusterCreated(paths);
    throw error;
  } finally {
    view.end();
    if (child.connected) child.disconnect();
    child.unref();
  }
  const following = ready === null && readImportStatus(paths);
  if (ready !== null) printConnectionInstructions({ ...ready, mode: 'detached' }, context, json);
  else if (json && following) context.terminal.out(`${JSON.stringify(toImportStatusDocument(following), null, 2)}\n`);
  else context.terminal.err('The copy follows in the background. `understudy status` shows its lag and its slot.\n');
  return EXIT_CODES.ok;
}

/**
 * A shell loop that runs the supervisor, and restarts the supervisor if it is killed, for example by the OOM killer. A
 * supervisor that exits with code 0 or on request (SIGINT, SIGTERM) is not restarted, and neither is one that fails
 * before any kill. After a kill, up to five starts are attempted, because resources of the old process, such as a port,
 * may still be in use.
 *
 * A shell is used because it needs almost no memory, so the OOM killer is unlikely to choose it. Restarted supervisors
 * have no IPC channel to the original command.
 */
const RESTART_SCRIPT = `"$@"; code=$?; tries=0
while :; do
  case "$code" in 0|130|143) break;; esac
  wait=2; if [ "$code" -gt 128 ]; then tries=5; wait=0.2; fi
  [ "$tries" -gt 0 ] || break
  tries=$((tries - 1)); echo "The supervisor exited with $code and is started again."; sleep "$wait"
  unset NODE_CHANNEL_FD NODE_CHANNEL_SERIALIZATION_MODE; exec 3>&-
  "$@"; code=$?
done
exit "$code"`;

/**
 * Spawns the supervisor with `commandLine`, minus --detach and --json. The supervisor runs in a new session, so that it
 * survives when the terminal is closed.
 */
function spawnSupervisor(commandLine: readonly string[], logFile: string): ChildProcess {
  const args = commandLine.filter(argument => argument !== '--detach' && argument !== '--json');
  const program = [process.argv[1]!, ...args, '--background'];
  const { execArgv } = process;
  const log = openSync(logFile, 'a', 0o600);
  try {
    const command = ['-c', RESTART_SCRIPT, 'understudy', process.execPath, ...execArgv, ...program];
    return spawn('/bin/sh', command, {
      env: buildSupervisorEnvironment(process.env),
      detached: true,
      stdio: ['ignore', log, log, 'ipc'],
    });
  } finally {
    closeSync(log);
  }
}

/** Returns null when an import has begun to follow, because the cluster then waits for the user. */
function waitUntilHealthy(
  child: ChildProcess,
  show: ProgressView['show'],
  logFile: string,
): Promise<ReadyCluster | null> {
  return new Promise((resolve, reject) => {
    const timer = setTimeout(
      () =>
        reject(
          new UnderstudyError('supervisor-failed', {
            why: `it has said nothing for ${formatDuration(INACTIVITY_TIMEOUT_MS)}`,
            log: logFile,
          }),
        ),
      INACTIVITY_TIMEOUT_MS,
    );
    const settle = (resolveOrReject: () => void): void => {
      clearTimeout(timer);
      child.removeAllListeners();
      resolveOrReject();
    };
    child.on('message', (message: DetachedSupervisorMessage) => {
      switch (message.kind) {
        case 'progress':
          timer.refresh();
          if (message.event.step === 'follow' && message.event.state === 'begin') return settle(() => resolve(null));
          return show(message.event);
        case 'healthy':
          return settle(() => resolve(message));
        case 'failed':
          return settle(() => reject(deserializeError(message.error)));
        default:
          return message satisfies never;
      }
    });
    child.once('exit', (code, signal) => {
      const rejectWithExitError = (): void => settle(() => reject(createExitError(code, signal, logFile)));
      // The child's last message, which may carry the real error, can still be in the IPC channel. Wait for the channel
      // to close before reporting the exit.
      if (child.connected) child.once('disconnect', rejectWithExitError);
      else rejectWithExitError();
    });
    child.once('error', error => settle(() => reject(error)));
  });
}

function createExitError(code: number | null, signal: string | null, logFile: string): UnderstudyError {
  const exitDescription = signal === null ? `it exited with code ${code}` : `it was killed by ${signal}`;
  const tail = readLogTail(logFile);
  return new UnderstudyError('supervisor-failed', {
    why: tail === '' ? exitDescription : `${exitDescription}; its last messages were:\n${tail}\n`,
    log: logFile,
  });
}

/**
 * Cleans up after a failed start. If no cluster was created, removes the log directory, and also the cluster's
 * directory if it is then empty. The log is not needed, because the supervisor has reported its error over IPC.
 */
function removeLogIfNoClusterCreated(paths: ClusterPaths): void {
  if (existsSync(paths.marker)) return;
  rmSync(paths.log, { recursive: true, force: true });
  if (readdirSync(paths.root).length === 0) rmdirSync(paths.root);
}

function readLogTail(file: string): string {
  const lines = nullIfThrows(() => readFileSync(file, 'utf8').trimEnd().split('\n').slice(-LOG_TAIL_LINES)) ?? [];
  return lines.map(line => `  ${line}`).join('\n');
}
