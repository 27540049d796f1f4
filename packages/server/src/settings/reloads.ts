// Triggers a reload of the settings on SIGHUP and when the configuration file changes.

import { basename, dirname } from 'node:path';
import { watchDirectory } from '@understudy/os';

/** Editors write a file in several steps, so change events are debounced. */
const DEBOUNCE_MS = 200;

/** The trigger of a reload: the file changed, or the process received SIGHUP. */
export type ReloadCause = 'file' | 'signal';

/**
 * Calls `reload` on SIGHUP and whenever the configuration file (if any) changes, until `signal` is aborted. SIGHUP is
 * not handled if stdin is a terminal.
 */
export function reloadOnSignalOrFileChange(
  path: string | null,
  signal: AbortSignal,
  reload: (cause: ReloadCause) => void,
): void {
  let timer: NodeJS.Timeout | undefined;
  const onFileChange = (name: string | null): void => {
    if (path !== null && name !== null && name !== basename(path)) return;
    clearTimeout(timer);
    timer = setTimeout(() => reload('file'), DEBOUNCE_MS);
  };
  const onSignal = (): void => reload('signal');
  // On a terminal, SIGHUP means that the terminal was closed and should terminate the process.
  if (!process.stdin.isTTY) process.on('SIGHUP', onSignal);
  // Reloading by SIGHUP still works if the watch cannot be created.
  const watcher = path === null ? null : watchDirectory(dirname(path), onFileChange);
  signal.addEventListener(
    'abort',
    () => {
      clearTimeout(timer);
      process.off('SIGHUP', onSignal);
      watcher?.close();
    },
    { once: true },
  );
}
