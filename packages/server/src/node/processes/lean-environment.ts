// The environment that keeps the agents and the proxy small and quick to start. docs/internals/memory.md and startup.md
// have the measured gain and cost of each variable.

/** Returns the environment of an agent or the proxy, given that of its parent. */
export function buildLeanEnvironment(parent: NodeJS.ProcessEnv): NodeJS.ProcessEnv {
  return {
    // After it has freed one large block, glibc raises its threshold for mmap and keeps later blocks in a heap that
    // rarely shrinks (mallopt(3)). Setting the threshold to its initial value turns that off, so an agent returns the
    // buffers of a clone. Other C libraries ignore the variable.
    MALLOC_MMAP_THRESHOLD_: '131072',
    ...parent,
    // With this variable, Node.js 20 parses all root certificates before it runs any code. These programs verify
    // certificates only against the authorities that their settings name.
    NODE_EXTRA_CA_CERTS: undefined,
  };
}
