// Entry point of a proxy worker thread. `WorkerCoordinator` starts it from the proxy's main thread.

import { parentPort, workerData } from 'node:worker_threads';
import { exitUnlessSupervisorVersion, openChannel } from '@understudy/store';
import { createMessagePortLink } from './port-link.ts';
import { runProxyWorker } from './serve.ts';
import { ThreadWorkerContext, type WorkerThreadData } from './thread-context.ts';

function main(): void {
  if (parentPort === null) throw new Error('this program is started by the coordinator of the workers only');
  exitUnlessSupervisorVersion();
  const threadData = workerData as WorkerThreadData;
  const link = createMessagePortLink(parentPort);
  runProxyWorker(threadData.startMessage, link, new ThreadWorkerContext(threadData, openChannel(link, 'peers')));
}

main();
