// Entry point of the proxy process. With one worker, the main thread serves the clients. With several, the main thread
// starts and coordinates the worker threads. The process exits when its supervisor exits.

import { createLinkToParent, openChannel } from '@understudy/store';
import type { MessageToProxy } from './messages.ts';
import { startWorkers } from './workers/start.ts';

function main(): void {
  const link = createLinkToParent();
  for (const signal of ['SIGINT', 'SIGTERM', 'SIGHUP'] as const) process.on(signal, () => undefined);
  let started = false;
  openChannel(link, 'control').onMessage(message => {
    const received = message as MessageToProxy;
    if (started || received.kind !== 'begin') return;
    started = true;
    startWorkers(received, link, process.exit);
  });
}

main();
