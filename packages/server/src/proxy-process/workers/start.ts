// Starts the proxy's workers.

import { createSingleWorkerContext } from '@understudy/proxy';
import { resolveWorkerCount } from '@understudy/proxy/options';
import { type IpcLink, openChannel } from '@understudy/store';
import { programUrl } from '../../program-url.ts';
import type { MessageFromProxy, ProxyStartMessage } from '../messages.ts';
import { canCreateSocketHandles } from './bound-handle.ts';
import { WorkerCoordinator } from './coordinator.ts';
import { runProxyWorker } from './serve.ts';

/**
 * Runs a single worker in this thread, or several in worker threads. If Node.js cannot share the port among threads,
 * runs a single worker and sends a warning over `link`. `exit` gets the exit code when the workers have ended.
 */
export function startWorkers(startMessage: ProxyStartMessage, link: IpcLink, exit: (code: number) => void): void {
  const workerCount = resolveWorkerCount(startMessage.options);
  if (workerCount > 1) {
    const threadModuleUrl = programUrl('proxy/workers/thread');
    if (canCreateSocketHandles())
      return void new WorkerCoordinator({ startMessage, link, workerCount, threadModuleUrl, exit }).start();
    const message = `The router runs one worker instead of ${workerCount}, because this release of Node.js cannot share a port among threads.`;
    openChannel(link, 'control').send({
      kind: 'event',
      event: { kind: 'router-warning', message, member: null, term: null, atMs: Date.now(), inputs: {} },
    } satisfies MessageFromProxy);
  }
  runProxyWorker(startMessage, link, createSingleWorkerContext(startMessage.listenFd), exit);
}
