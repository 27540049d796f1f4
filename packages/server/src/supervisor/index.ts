// The entry points for running a node: a single-machine cluster (the supervisor), or a member or proxy of a multi-machine cluster.

import { existsSync } from 'node:fs';
import { fileURLToPath } from 'node:url';
import type { LoadedSettings } from '../settings/load.ts';
import { type PrepareOptions, prepareCluster } from './prepare-cluster.ts';
import { Supervisor } from './supervisor.ts';

export { toBackupError } from './errors.ts';
export { stopOrphans } from './orphans.ts';
export type { DataOrigin } from './origin.ts';
export type { ProgressListener } from './progress.ts';
export type { Supervisor } from './supervisor.ts';

/** Creates or resumes the cluster in `directory` in this process, and resolves once the API and the proxy listen. Use `whenHealthy` to wait for the members. Throws UnderstudyError; invalid input changes nothing on disk. */
export async function startSupervisor(
  loaded: LoadedSettings,
  directory: string,
  version: string,
  options: PrepareOptions,
): Promise<Supervisor> {
  const cluster = await prepareCluster(loaded, directory, options);
  const supervisor = new Supervisor(
    cluster,
    { settings: loaded.settings, version, dashboardDirectory: dashboardDirectory() },
    options.progress,
  );
  try {
    await supervisor.start();
  } catch (error) {
    await supervisor.stop();
    throw error;
  }
  return supervisor;
}

/** Returns the directory of the built dashboard: its own package in a checkout, or next to the compiled server in the published package (see prepack.mjs). */
export function dashboardDirectory(): string {
  const inCheckout = fileURLToPath(new URL('../../../dashboard/dist', import.meta.url));
  return existsSync(inCheckout) ? inCheckout : fileURLToPath(new URL('../dashboard', import.meta.url));
}
