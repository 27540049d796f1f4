// Entry point of a proxy worker thread. `WorkerHub` starts it from the proxy's main thread.

import { parentPort, workerData } from 'node:worker_threads';
import { openChannel } from '../../store/link.ts';
import { portLink } from './port-link.ts';
import { serveProxy } from './serve.ts';
import { ThreadWorkerContext, type WorkerThreadData } from './thread-context.ts';

function main(): void {
  if (parentPort === null) throw new Error('this program is started by the hub of the workers only');
  const { begin, ...threadData } = workerData as WorkerThreadData;
  const link = portLink(parentPort);
  serveProxy(begin, link, new ThreadWorkerContext(threadData, openChannel(link, 'peers')));
}

main();
