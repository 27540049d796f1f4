// Entry point of the thread that encrypts and decrypts large objects. It gets one task at a time.

import { parentPort } from 'node:worker_threads';
import { freeBuffer } from '@understudy/os';
import { type AgeTask, runAgeTask } from './age-format.ts';

parentPort!.on('message', async (task: AgeTask) => {
  const result = await runAgeTask(task);
  freeBuffer(task.input.buffer);
  parentPort!.postMessage(result, result.output ? [result.output.buffer] : []);
});
