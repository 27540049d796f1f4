// The environments of Understudy's programs. docs/internals/components.md has the gain and cost of
// each variable. The variables that begin with MALLOC are glibc's (mallopt(3)), and other C libraries ignore them.

/**
 * After it has freed one large block, glibc raises its threshold for mmap and keeps later blocks in a heap that rarely
 * shrinks. Setting the threshold to its initial value turns that off, so a process returns its large buffers.
 */
const FIXED_MMAP_THRESHOLD = { MALLOC_MMAP_THRESHOLD_: '131072' };
/** Each thread otherwise gets a heap of its own, which keeps what V8's compiler once needed. */
const MOSTLY_WAITING: NodeJS.ProcessEnv = { ...FIXED_MMAP_THRESHOLD, MALLOC_ARENA_MAX: '1' };
/** On a stalled disk, each of an agent's tasks can occupy a thread. Fencing and name resolution need one too. */
const SPARE_THREADS = { UV_THREADPOOL_SIZE: '16' };

/** Returns the environment of a detached supervisor. The user's own variables take precedence. */
export function buildSupervisorEnvironment(own: NodeJS.ProcessEnv): NodeJS.ProcessEnv {
  return { ...MOSTLY_WAITING, ...own };
}

/** Returns the environment for a program such as `agent/main`, given the supervisor's own. */
export function buildChildEnvironment(program: string, own: NodeJS.ProcessEnv): NodeJS.ProcessEnv {
  const inherited = Object.fromEntries(Object.entries(own).filter(([name, value]) => MOSTLY_WAITING[name] !== value));
  // The archiver moves much data, and may connect to a bucket.
  if (program === 'archive/main') return inherited;
  // The proxy's worker threads must not wait for each other's allocations.
  return {
    ...(program === 'proxy/main' ? FIXED_MMAP_THRESHOLD : { ...MOSTLY_WAITING, ...SPARE_THREADS }),
    ...inherited,
  };
}
