// Creates the child processes that run Understudy's programs. A child does nothing until its parent sends it options,
// so `up` spawns its children early, and they load on other cores while the supervisor loads and prepares the cluster.

import { type ChildProcess, fork, type StdioOptions } from 'node:child_process';
import { fileURLToPath } from 'node:url';
import { SUPERVISOR_VERSION_ENV } from '@understudy/store';
import { programUrl } from '../../program-url.ts';
import { buildChildEnvironment } from './environment.ts';

/**
 * These reduce a worker's peak memory (`npm run check -- memory`). V8 would take 500 MB to optimize the
 * parser's WebAssembly, and on a large machine it lets a heap grow to several times its live size.
 * Without the memory saver, a third of the old generation is lost to fragmentation. The memory saver slows that check
 * down unless the young generation has a fixed size.
 * The router starts a collection itself after large requests.
 */
const PROXY_V8_FLAGS = [
  '--liftoff-only',
  '--min-semi-space-size=8',
  '--max-semi-space-size=8',
  '--heap-growing-percent=15',
  '--memory-saver-mode',
  '--expose-gc',
];

/** The children that were spawned in advance and that `spawnProgram` has not returned yet, with their programs. */
const spares = new Map<ChildProcess, string>();

/** Spawns a child for each of these programs, such as `agent/main`, for `spawnProgram` to return later. */
export function spawnSpares(programs: readonly string[]): void {
  for (const program of programs) {
    try {
      const child = forkProgram(program, []);
      const forget = (): void => void spares.delete(child);
      child.on('error', forget).on('exit', forget);
      if (child.pid !== undefined) spares.set(child, program);
    } catch {
      // `spawnProgram` tries again, and its caller reports the failure.
    }
  }
}

/** Ends the children of `spawnSpares` that were not needed. */
export function discardSpares(): void {
  for (const child of spares.keys()) child.kill('SIGKILL');
  spares.clear();
}

/**
 * Returns a child in a session of its own, with an IPC channel and with pipes for its output. It inherits
 * `inheritedFds` as the descriptors after those. Throws or emits `error` like `fork`.
 */
export function spawnProgram(program: string, inheritedFds: readonly number[]): ChildProcess {
  const [spare] = [...spares].find(([, path]) => path === program && inheritedFds.length === 0) ?? [];
  if (spare === undefined) return forkProgram(program, inheritedFds);
  spares.delete(spare);
  return spare;
}

/**
 * If this process itself runs from TypeScript source, as in tests, the child runs the program's source file.
 *
 * Source maps are not enabled, because reading them takes a fifth of a process's startup time. Stack traces therefore
 * show positions in the compiled code, though with the original function names.
 */
function forkProgram(program: string, inheritedFds: readonly number[]): ChildProcess {
  const stdio: StdioOptions = ['ignore', 'pipe', 'pipe', 'ipc', ...inheritedFds];
  return fork(fileURLToPath(programUrl(program)), [], {
    serialization: 'advanced',
    stdio,
    execArgv: [
      ...(program === 'proxy/main' ? PROXY_V8_FLAGS : []),
      ...(import.meta.url.endsWith('.ts') ? ['--conditions=understudy-source'] : []),
    ],
    env: { ...buildChildEnvironment(program, process.env), ...SUPERVISOR_VERSION_ENV },
    detached: true,
  });
}
