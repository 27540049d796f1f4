// Returns the memory that a proxy worker took under load. After a load, a worker allocates too little for V8 to collect
// garbage, so it keeps a young generation of 32 MB and its dead buffers (docs/internals/memory.md).

/** A collection is not worth its pause unless the worker has grown by this much since the last one. */
const MIN_GROWTH_BYTES = 16 * 2 ** 20;
/** The pause grows with the heap in use. Above this size, a client that returns meanwhile would wait too long. */
const MAX_HEAP_USED_BYTES = 64 * 2 ** 20;

function getHeldBytes(): number {
  const { heapTotal, arrayBuffers } = process.memoryUsage();
  return heapTotal + arrayBuffers;
}

/**
 * Returns a function that collects this thread's garbage and shrinks its heap, if the thread has grown. A collection
 * blocks the thread for about 0.1 s, so call the function only while no client is active. It never rejects.
 */
export function createMemoryRelease(): () => Promise<void> {
  let baselineBytes = getHeldBytes();
  return async () => {
    if (getHeldBytes() - baselineBytes < MIN_GROWTH_BYTES || process.memoryUsage().heapUsed > MAX_HEAP_USED_BYTES)
      return;
    // A runtime without an inspector keeps the memory.
    await collectAllGarbage().catch(() => undefined);
    baselineBytes = getHeldBytes();
  };
}

/** Unlike `gc()`, the inspector's command needs no V8 option and also shrinks the heap. The session opens no port. */
async function collectAllGarbage(): Promise<void> {
  const session = new (await import('node:inspector/promises')).Session();
  session.connect();
  try {
    await session.post('HeapProfiler.collectGarbage');
  } finally {
    // V8 is still delivering the response, so the session must outlive this turn of the event loop.
    setImmediate(() => session.disconnect());
  }
}
