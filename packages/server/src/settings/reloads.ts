// Triggers a reload of the settings on SIGHUP and when the configuration file changes.

import { basename, dirname } from 'node:path';
import { type FSWatcher, watch } from '@understudy/os/fs';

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

/**
 * Watches the file's directory instead of the file, because a watch on a file ends when an editor replaces the file
 * with a new inode. Returns null if the watch cannot be created, for example because the system's limit on watches is
 * reached. Reloading by SIGHUP still works in that case.
 */
export function watchDirectory(directory: string, onFileChange: (name: string | null) => void): FSWatcher | null {
  try {
    const watcher = watch(directory, { persistent: false }, (_event, name) => onFileChange(name));
    watcher.on('error', () => watcher.close());
    return watcher;
  } catch {
    return null;
  }
}
