// Locates the dashboard's files, which the supervisor and the member service both serve.

import { fileURLToPath } from 'node:url';
import { existsSync } from '@understudy/os/fs';

/**
 * Returns the directory of the built dashboard. In a source checkout, the directory is in the dashboard package. In the
 * published package, it is next to the compiled server (see prepack.mjs).
 */
export function dashboardDirectory(): string {
  const inCheckout = fileURLToPath(new URL('../../../dashboard/dist', import.meta.url));
  return existsSync(inCheckout) ? inCheckout : fileURLToPath(new URL('../dashboard', import.meta.url));
}
