// Runs one of Understudy's programs as a child process with an IPC channel, logs its output and restarts it with
// backoff. Agents, the proxy and the archiver all run this way.

import type { ChildProcess } from 'node:child_process';
import { fileURLToPath } from 'node:url';
import { backoffMs } from '@understudy/core/cluster';
import { errnoOf } from '@understudy/os';
import { stat } from '@understudy/os/fs';
import {
  createLinkToChild,
  type IpcLink,
  OTHER_VERSION_CAUSE,
  OTHER_VERSION_EXIT_CODE,
  OTHER_VERSION_OBSTACLE,
} from '@understudy/store';
import { type BackgroundWriter, openLogFile } from '../../log/background-writer.ts';
import { programUrl } from '../../program-url.ts';
import { spawnProgram } from './spawn-program.ts';

const MIN_BACKOFF_MS = 100;
const MAX_BACKOFF_MS = 5000;
/** The backoff is reset after a child has run for this long. */
const STABLE_AFTER_MS = 10_000;

/** The first descriptor after stdin, stdout, stderr and the IPC channel. */
export const FIRST_INHERITED_FD = 4;

export interface SupervisedProcessOptions {
  readonly name: string;
  /** The program's path relative to the source root, without extension, such as `agent/main`. */
  readonly programPath: string;
  /** With null, the child's output goes to this process's standard error. */
  readonly logFile: string | null;
  /** Descriptors that the child inherits each time it starts, numbered from {@link FIRST_INHERITED_FD}. */
  readonly inheritedFds?: readonly number[];
  /**
   * Called each time the child starts. The callback sends the child its options and gives it access to the store over
   * `link`.
   */
  readonly onStart: (link: IpcLink, pid: number) => void;
  /** Called when the child exits unexpectedly or fails to start. */
  readonly onExit: (cause: string) => void;
  /**
   * Called with the reason if only a restart of this process can bring the child back, and with null when the child
   * runs. The attempts continue meanwhile, because the previous installation may be put back.
   */
  readonly onObstacle: (obstacle: string | null) => void;
}

/** A child process that is restarted whenever it exits, with exponential backoff if it keeps failing. */
export class SupervisedProcess {
  readonly #options: SupervisedProcessOptions;
  readonly #log: Pick<BackgroundWriter, 'write'>;
  #process: ChildProcess | null = null;
  #recentRestarts = 0;
  #restartTimer: NodeJS.Timeout | null = null;
  #killTimer: NodeJS.Timeout | null = null;
  #shouldRestart = true;

  constructor(options: SupervisedProcessOptions) {
    this.#options = options;
    this.#log = options.logFile === null ? process.stderr : openLogFile(options.logFile);
    this.#start();
  }

  get pid(): number | null {
    return this.#process?.pid ?? null;
  }

  /** Kills the child, which is then restarted as after a crash. */
  kill(): void {
    this.#process?.kill('SIGKILL');
  }

  /**
   * Disables restarts and waits for the child to exit. The caller must already have asked the child to exit. After
   * `timeoutMs` the child is killed.
   */
  async stop(timeoutMs: number): Promise<void> {
    this.#shouldRestart = false;
    if (this.#restartTimer) clearTimeout(this.#restartTimer);
    const child = this.#process;
    if (!child) return;
    const exited = new Promise<void>(resolve => child.once('exit', () => resolve()));
    const killTimer = setTimeout(() => child.kill('SIGKILL'), timeoutMs);
    this.#killTimer = killTimer;
    await exited;
    clearTimeout(killTimer);
  }

  /** Starts the timeout of `stop` again, for a child that reports progress. */
  extendStopTimeout(): void {
    this.#killTimer?.refresh();
  }

  #start(): void {
    const startedAt = performance.now();
    const handleExit = (cause: string): void => {
      this.#process = null;
      if (performance.now() - startedAt > STABLE_AFTER_MS) this.#recentRestarts = 0;
      if (!this.#shouldRestart) return;
      this.#restartTimer = setTimeout(
        () => this.#start(),
        backoffMs(this.#recentRestarts++, MIN_BACKOFF_MS, MAX_BACKOFF_MS),
      );
      this.#options.onExit(cause);
      void this.#reportObstacle(cause);
    };
    const child = this.#fork(handleExit);
    if (!child) return;
    this.#process = child;
    child.once('exit', (code, signal) => {
      if (code === OTHER_VERSION_EXIT_CODE) handleExit(OTHER_VERSION_CAUSE);
      else handleExit(signal ? `killed by ${signal}` : `exit code ${code}`);
    });
    child.once('message', () => this.#options.onObstacle(null));
    this.#options.onStart(createLinkToChild(child), child.pid!);
  }

  /** Some package managers install each version, also of Node.js, in a directory of its own and remove the old one. */
  async #reportObstacle(exitCause: string): Promise<void> {
    const { name, programPath, onObstacle } = this.#options;
    const report = (why: string): void => onObstacle(`The ${name} cannot be started again: ${why}`);
    if (exitCause === OTHER_VERSION_CAUSE) return report(OTHER_VERSION_OBSTACLE);
    for (const path of [process.execPath, fileURLToPath(programUrl(programPath))])
      if ((await stat(path).then(() => null, errnoOf)) === 'ENOENT') return report(`${path} is gone`);
  }

  /**
   * Returns null if the process cannot be created (out of memory, too many processes). `onFailure` is then called,
   * synchronously or later.
   */
  #fork(onFailure: (cause: string) => void): ChildProcess | null {
    const { programPath, inheritedFds = [] } = this.#options;
    try {
      const child = spawnProgram(programPath, inheritedFds);
      if (child.pid === undefined) {
        child.once('error', error => onFailure(error.message));
        return null;
      }
      this.#pipeToLog(child);
      return child;
    } catch (error) {
      onFailure((error as Error).message);
      return null;
    }
  }

  /** The output is read even while the log's disk is stalled, because a full pipe could block the child. */
  #pipeToLog(child: ChildProcess): void {
    for (const output of [child.stdout!, child.stderr!])
      output.setEncoding('utf8').on('data', (text: string) => this.#log.write(text));
    child.on('error', error => this.#log.write(`${this.#options.name}: ${error.message}\n`));
  }
}
