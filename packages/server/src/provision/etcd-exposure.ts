// Keeps a new cluster out of an etcd that other machines could read or change.

import { UnderstudyError } from '@understudy/core/cluster';
import { findEtcdExposure } from '@understudy/core/routing';
import { EtcdError, EtcdStore } from '@understudy/store/etcd';
import type { ServiceSettings } from '../settings/service.ts';

/** Returns why the service's use of etcd is insecure, or null if it is secure or the file allows it. */
export function describeEtcdExposure({ etcd, settings }: ServiceSettings): string | null {
  if (settings.etcd.allowInsecure) return null;
  return findEtcdExposure({
    endpoints: etcd.endpoints.map(url => new URL(url)),
    hasLogin: Boolean(etcd.login ?? etcd.tls?.cert),
  });
}

/**
 * Throws `etcd-insecure`, unless the cluster exists already. `hasSavedState` proves that it does. Without it etcd is
 * asked, because a new container of an existing cluster has no files, and a refusal could leave clients without any
 * proxy.
 */
export async function requireSecureEtcdOrCluster(config: ServiceSettings, hasSavedState: boolean): Promise<void> {
  const why = describeEtcdExposure(config);
  if (why === null || hasSavedState) return;
  const store = await EtcdStore.open(config.etcd, null).catch((error: unknown) => {
    if (error instanceof EtcdError) return null;
    throw error;
  });
  if (store === null) throw new UnderstudyError('etcd-insecure', { path: config.configPath, why });
  await store.close();
}
