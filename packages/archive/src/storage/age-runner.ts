// Runs the age library, whose cipher is written in JavaScript. A backup or restore already keeps the main thread busy,
// so large objects go to another thread.

import { once } from 'node:events';
import { Worker } from 'node:worker_threads';
import { SerialQueue } from '@understudy/os';
import { type AgeResult, type AgeTask, runAgeTask } from './age-format.ts';
import { ArchiveError } from './storage.ts';

/** A smaller object takes about a millisecond, and should not wait behind large ones. */
const MIN_THREAD_BYTES = 128 * 1024;

/** The thread's file is next to this module and to each bundle. Tests run the sources, which a thread cannot load. */
const THREAD_PATH = import.meta.url.endsWith('.ts') ? '../../dist/storage/age-thread.js' : './age-thread.js';

const queue = new SerialQueue();
let thread: Worker | null = null;

/** Throws `archive-unreachable` if the thread fails. */
export async function runAge(task: AgeTask): Promise<AgeResult> {
  return await (task.input.length < MIN_THREAD_BYTES ? runAgeTask(task) : queue.run(() => runInThread(task)));
}

async function runInThread(task: AgeTask): Promise<AgeResult> {
  try {
    thread ??= new Worker(new URL(THREAD_PATH, import.meta.url), { execArgv: [] });
    thread.ref();
    // The input can be a small part of a large buffer, which a message would copy whole.
    const input = new Uint8Array(task.input);
    thread.postMessage({ ...task, input }, [input.buffer]);
    const [result] = await once(thread, 'message');
    thread.unref();
    return result;
  } catch (cause) {
    void thread?.terminate();
    thread = null;
    throw new ArchiveError('archive-unreachable', `the age library failed: ${(cause as Error).message}`, { cause });
  }
}
