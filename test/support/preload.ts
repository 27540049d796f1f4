// Imitates another platform or another Node.js in the processes that a test starts.

import { onTestFinished, vi } from 'vitest';

/** Makes each Node.js process run this module first, until the test ends. */
export function preload(source: string): void {
  vi.stubEnv('NODE_OPTIONS', `--import=data:text/javascript,${encodeURIComponent(source)}`);
  onTestFinished(() => void vi.unstubAllEnvs());
}
