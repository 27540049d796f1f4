// Implements `IpcLink` on the IPC channel between a Node.js parent and child process.

import type { ChildProcess } from 'node:child_process';
import type { IpcLink } from './link.ts';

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
  return {
    send: (message, onSent) => {
      if (process.connected) process.send?.(message, undefined, undefined, onSent ?? ignore);
    },
    onMessage: listener => process.on('message', listener),
    onClose: listener => process.once('disconnect', listener),
  };
}

function ignore(): void {}
