// Runs the supervisor in the current process, for plain `up` and for the background process of `up --detach`.

import { resolve } from 'node:path';
import { EXIT_CODES, type Settings, UnderstudyError } from '@understudy/core/cluster';
import { removeUrlPassword } from '../../api/redact.ts';
import { clusterPaths } from '../../cluster-dir/paths.ts';
import { type ProgressListener } from '../../cluster-dir/progress.ts';
import { waitForRequestedRestart } from '../../cluster-dir/restart-request.ts';
import { writeOutputInBackground } from '../../log/background-writer.ts';
import type { PrepareClusterOptions } from '../../provision/prepare-cluster.ts';
import { DEFAULT_CONFIG_FILE } from '../../settings/file.ts';
import type { LoadedSettings } from '../../settings/load.ts';
import { reloadOnSignalOrFileChange } from '../../settings/reloads.ts';
import { endClusterProcesses, whenDirectoryDeleted } from '../../supervisor/deleted-directory.ts';
import { type StartedSupervisor, startSupervisor } from '../../supervisor/start-supervisor.ts';
import { printConnectionInstructions } from '../client/connection-info.ts';
import type { CommandContext } from '../context/command-context.ts';
import { createProgressView } from '../output/progress-view.ts';
import { createTerminalLog } from '../output/terminal-log.ts';
import { packageVersion } from '../package-version.ts';
import { sendToParent } from './background-messages.ts';

export interface ForegroundOptions extends Pick<PrepareClusterOptions, 'origin' | 'isTemporary'> {
  readonly json: boolean;
  /**
   * True if started by `up --detach`. Progress and the result are then sent over IPC, and other output goes to the log.
   */
  readonly isDetachedChild: boolean;
  /** Reads the settings again. */
  readonly reloadSettings: () => Promise<LoadedSettings>;
}

/**
 * Runs the cluster until it is stopped. If `understudy restore` stopped the cluster, starts it again. Throws if the
 * cluster cannot start.
 */
export async function runForeground(
  loadedSettings: LoadedSettings,
  directory: string,
  context: CommandContext,
  options: ForegroundOptions,
): Promise<void> {
  writeOutputInBackground();
  const interruptSignal = context.trapInterrupts();
  const run = { loadedSettings, directory, context, options, interruptSignal };
  // The loop that restarts a killed supervisor gives it no IPC channel.
  const wasKilled = options.isDetachedChild && process.send === undefined;
  try {
    await runSupervisorOnce(run);
  } catch (error) {
    // After an error the loop would try again, and could start the cluster that its new owner has stopped.
    if (wasKilled && error instanceof UnderstudyError && error.code === 'already-running')
      return context.terminal.err(`${error.message}\n`);
    throw error;
  }
  while (await waitForRequestedRestart(clusterPaths(directory), interruptSignal))
    await runSupervisorOnce({
      ...run,
      loadedSettings: await reloadSettingsOrKeepPrevious(loadedSettings, options),
      options: { ...options, origin: null },
    });
}

/**
 * Reloads the settings. If the configuration file has become unreadable, returns the previous settings, so that the
 * cluster still restarts.
 */
async function reloadSettingsOrKeepPrevious(
  previousSettings: LoadedSettings,
  { reloadSettings }: ForegroundOptions,
): Promise<LoadedSettings> {
  try {
    return await reloadSettings();
  } catch {
    return previousSettings;
  }
}

interface RunContext {
  readonly loadedSettings: LoadedSettings;
  readonly directory: string;
  readonly context: CommandContext;
  readonly options: ForegroundOptions;
  readonly interruptSignal: AbortSignal;
}

async function runSupervisorOnce({
  loadedSettings,
  directory,
  context,
  options,
  interruptSignal,
}: RunContext): Promise<void> {
  const { terminal } = context;
  const view = createProgressView(terminal);
  const progress: ProgressListener = event => {
    if (options.isDetachedChild && process.connected) void sendToParent({ kind: 'progress', event });
    // An import goes on for long after its command has returned.
    else if (!options.isDetachedChild || event.state !== 'progress') view.show(event);
  };
  const runEnded = new AbortController();
  try {
    const startOptions = { ...options, progress, signal: interruptSignal };
    const started = await startSupervisor(loadedSettings, directory, packageVersion(), startOptions).catch(
      (error: unknown) => {
        if (interruptSignal.aborted) return null;
        throw error;
      },
    );
    if (started === null) return terminal.err('Stopped before the cluster was ready.\n');
    const { supervisor } = started;
    const stopSupervisor = (): void => {
      if (!options.json) terminal.err('Stopping…\n');
      void supervisor.stop();
    };
    if (interruptSignal.aborted) stopSupervisor();
    else interruptSignal.addEventListener('abort', stopSupervisor, { once: true, signal: runEnded.signal });
    void whenDirectoryDeleted(clusterPaths(directory), runEnded.signal).then(() => {
      terminal.err(`${directory} was deleted, so the cluster ends.\n`);
      // After any other exit code, a detached supervisor might be restarted and create a new cluster.
      return endClusterProcesses(supervisor.status(), options.isDetachedChild ? EXIT_CODES.ok : EXIT_CODES.error);
    });
    reloadOnSignalOrFileChange(
      loadedSettings.configPath ?? resolve(loadedSettings.projectDirectory, DEFAULT_CONFIG_FILE),
      runEnded.signal,
      cause => void supervisor.reload(options.reloadSettings, cause),
    );
    await Promise.race([
      announceWhenHealthy(started, loadedSettings.settings, context, options, () => view.end()),
      supervisor.whenStopped,
    ]);
    await supervisor.whenStopped;
  } catch (error) {
    if (options.isDetachedChild) await sendToParent({ kind: 'failed', error });
    throw error;
  } finally {
    runEnded.abort();
    view.end();
  }
}

/**
 * Waits until the cluster is healthy or the wait fails. A detached supervisor then reports the outcome to the parent
 * command, and a foreground supervisor prints the connection details in either case. Finally starts logging the
 * cluster's events, unless the output is JSON.
 */
async function announceWhenHealthy(
  { supervisor, whenDeclared }: StartedSupervisor,
  settings: Settings,
  context: CommandContext,
  options: ForegroundOptions,
  endProgress: () => void,
): Promise<void> {
  const { operator } = supervisor;
  const { terminal } = context;
  let healthy = true;
  try {
    await supervisor.whenHealthy();
    await whenDeclared;
  } catch (error) {
    if (options.isDetachedChild) await sendToParent({ kind: 'failed', error });
    healthy = false;
  }
  endProgress();
  const document = operator.status();
  const status = {
    ...document,
    endpoints: { ...document.endpoints, router: removeUrlPassword(document.endpoints.router) },
  };
  const ready = { status, url: operator.url('router'), token: operator.token };
  if (!options.isDetachedChild) printConnectionInstructions({ ...ready, mode: 'foreground' }, context, options.json);
  else if (healthy) await sendToParent({ kind: 'healthy', ...ready });
  if (options.json) return;
  // In the foreground, `auto` selects the human-readable format even if stderr is a pipe, because a person is probably
  // reading the log.
  const { logLevel: level, logFormat } = settings;
  const log = createTerminalLog(terminal, {
    level,
    format: logFormat === 'auto' && !options.isDetachedChild ? 'pretty' : logFormat,
    name: 'supervisor',
  });
  operator.subscribe(event => log.event(event));
}
