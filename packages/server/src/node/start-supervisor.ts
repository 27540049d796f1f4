// Starts a single-machine cluster in this process. `understudy up` calls it.

import { type PrepareClusterOptions, prepareNewOrExistingCluster } from '../provision/prepare-cluster.ts';
import type { LoadedSettings } from '../settings/load.ts';
import { dashboardDirectory } from './dashboard-directory.ts';
import { Supervisor } from './supervisor.ts';

/**
 * Creates or resumes the cluster in `directory` in this process, and resolves once the API and the proxy listen. Use
 * `whenHealthy` to wait for the members. Throws UnderstudyError; invalid input changes nothing on disk.
 */
export async function startSupervisor(
  loadedSettings: LoadedSettings,
  directory: string,
  version: string,
  options: PrepareClusterOptions,
): Promise<Supervisor> {
  const cluster = await prepareNewOrExistingCluster(loadedSettings, directory, options);
  const supervisor = new Supervisor(
    cluster,
    { settings: loadedSettings.settings, version, dashboardDirectory: dashboardDirectory() },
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
