// Entry point of the proxy process. With one worker, the main thread serves the clients. With several, the main thread
// starts and coordinates the worker threads. The process exits when its supervisor exits.

import { createSingleWorkerContext } from '@understudy/proxy';
import { resolveWorkerCount } from '@understudy/proxy/options';
import { openChannel } from '../store/link.ts';
import { createLinkToParent } from '../store/process-link.ts';
import type { MessageToProxy } from './messages.ts';
import { WorkerCoordinator, workerThreadUrl } from './workers/coordinator.ts';
import { runProxyWorker } from './workers/serve.ts';

function main(): void {
  const link = createLinkToParent();
  for (const signal of ['SIGINT', 'SIGTERM', 'SIGHUP'] as const) process.on(signal, () => undefined);
  let started = false;
  openChannel(link, 'control').onMessage(message => {
    const received = message as MessageToProxy;
    if (started || (received.kind !== 'begin' && received.kind !== 'begin-polling')) return;
    started = true;
    const workerCount = resolveWorkerCount(received.options);
    if (workerCount === 1) runProxyWorker(received, link, createSingleWorkerContext(received.listenFd));
    else
      void new WorkerCoordinator({
        startMessage: received,
        link,
        workerCount,
        threadModuleUrl: workerThreadUrl(),
        exit: process.exit,
      }).start();
  });
}

main();
