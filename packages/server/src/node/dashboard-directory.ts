// Locates the dashboard's files, which the supervisor and the member service both serve.

import { existsSync } from 'node:fs';
import { fileURLToPath } from 'node:url';

/**
 * Returns the directory of the built dashboard: its own package in a checkout, or next to the compiled server in the
 * published package (see prepack.mjs).
 */
export function dashboardDirectory(): string {
  const inCheckout = fileURLToPath(new URL('../../../dashboard/dist', import.meta.url));
  return existsSync(inCheckout) ? inCheckout : fileURLToPath(new URL('../dashboard', import.meta.url));
}
