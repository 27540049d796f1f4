// Adapts a worker thread's message port to the `IpcLink` interface that is used between processes.

import type { MessagePort, Worker } from 'node:worker_threads';
import type { IpcLink } from '@understudy/store';

/** Returns one end of the link between a thread and its parent. Messages in each direction stay in order. */
export function createMessagePortLink(port: MessagePort | Worker): IpcLink {
  return {
    send: (message, onSent) => {
      port.postMessage(message, []);
      // A port gives no delivery confirmation, so `onSent` runs on the next event loop iteration.
      if (onSent !== undefined) setImmediate(onSent);
    },
    onMessage: listener => port.on('message', listener),
    onClose: listener => port.once('close' in port ? 'close' : 'exit', listener),
  };
}
