// The Node.js options and environment that keep Understudy's processes small. docs/internals/memory.md has the measured
// gain and cost of each.

/**
 * Node.js options for a process that mostly waits: the supervisor and the agents. V8 then keeps its young generation at
 * 1 MB per semi-space, compacts the old one sooner, and uses no helper threads, each of which has a heap of its own.
 * The proxy and the archiver allocate too quickly for that.
 */
export const SMALL_HEAP_OPTIONS: readonly string[] = [
  '--max-semi-space-size=1',
  '--optimize-for-size',
  '--single-threaded',
];

/**
 * Environment for the agents and the proxy. After it has freed one large block, glibc raises its threshold for mmap and
 * keeps later blocks in a heap that rarely shrinks (mallopt(3)). Setting the threshold to its initial value turns that
 * off, so an agent returns the buffers of a clone. Other C libraries ignore the variable.
 */
export const FIXED_MMAP_THRESHOLD_ENV: Readonly<Record<string, string>> = { MALLOC_MMAP_THRESHOLD_: '131072' };
