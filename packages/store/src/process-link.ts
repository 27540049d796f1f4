// Implements `IpcLink` on the IPC channel between a Node.js parent and child process.

import type { ChildProcess } from 'node:child_process';
import type { IpcLink } from './link.ts';

/** The bundler inserts the version, because the package on disk may have been replaced since this process started. */
const VERSION = process.env['BUNDLED_VERSION'] ?? 'source';
/** Tells a child the version of its supervisor. */
export const SUPERVISOR_VERSION_ENV: NodeJS.ProcessEnv = { PG_UNDERSTUDY_SUPERVISOR: VERSION };
/** EX_PROTOCOL in sysexits.h. Every version must use the same code. */
export const OTHER_VERSION_EXIT_CODE = 76;
export const OTHER_VERSION_CAUSE = 'another version was installed, so restart Understudy on this machine';
export const OTHER_VERSION_OBSTACLE = 'another version was installed';

/** Ends this child or worker thread if its supervisor runs another version, because their messages have no schema. */
export function exitUnlessSupervisorVersion(): void {
  if ((process.env['PG_UNDERSTUDY_SUPERVISOR'] ?? VERSION) === VERSION) return;
  process.stderr.write(`${OTHER_VERSION_CAUSE}\n`);
  process.exit(OTHER_VERSION_EXIT_CODE);
}

/**
 * Returns the parent's end of the channel. Messages to a child that has exited are dropped, since its exit is handled
 * separately.
 */
export function createLinkToChild(child: ChildProcess): IpcLink {
  return {
    send: (message, onSent) => {
      if (child.connected) child.send(message as object, onSent ?? ignore);
    },
    onMessage: listener => child.on('message', listener),
    onClose: listener => child.once('disconnect', listener),
  };
}

/** Returns the child's end of the channel. Throws if this process was not started by a supervisor. */
export function createLinkToParent(): IpcLink {
  if (!process.send) throw new Error('this program is started by the supervisor only');
  exitUnlessSupervisorVersion();
  return {
    send: (message, onSent) => {
      if (process.connected) process.send?.(message, undefined, undefined, onSent ?? ignore);
    },
    onMessage: listener => process.on('message', listener),
    onClose: listener => process.once('disconnect', listener),
  };
}

function ignore(): void {}
