// Opens the etcd store when a member or proxy starts, waiting until etcd is reachable and has a cluster.

import type { ClusterState } from '@understudy/core/cluster';
import { sleep } from '@understudy/os';
import { EtcdError, EtcdStore, type EtcdStoreOptions } from '@understudy/store/etcd';
import type { ServiceSettings } from '../settings/service.ts';
import { etcdOptionsWithCurrentCertificates } from './etcd-certificate.ts';

const RETRY_MS = 500;

/** The action to take while etcd has no cluster: create its initial state, or wait. */
export type BootstrapPlan = (
  | { readonly kind: 'create'; readonly createState: () => Promise<ClusterState> }
  | {
      readonly kind: 'wait';
      readonly reason: string;
      /** Called each time that etcd has answered without a cluster. */
      readonly onWaiting?: (etcd: EtcdStoreOptions) => Promise<unknown>;
    }
) & {
  /** Called each time that etcd has answered without a cluster. Returns a reason to wait, or null. */
  readonly findObstacle?: () => Promise<string | null>;
};

/**
 * Opens the store, retrying because a machine may boot before etcd does. `onWait` is called with the reason for waiting
 * whenever that reason changes. Returns null if `signal` is aborted first. Throws `etcd-shared`.
 */
export async function openStoreWithRetry(
  config: Pick<ServiceSettings, 'etcd' | 'etcdTls'>,
  bootstrap: BootstrapPlan,
  signal: AbortSignal,
  onWait: (reason: string) => void,
): Promise<EtcdStore | null> {
  let lastMessage = '';
  let mayCreate = bootstrap.findObstacle === undefined;
  while (!signal.aborted) {
    const options = await etcdOptionsWithCurrentCertificates(config);
    const storeOrReason = await EtcdStore.open(
      options,
      bootstrap.kind === 'create' && mayCreate ? bootstrap.createState : null,
      true,
    ).catch((error: unknown) => {
      if (error instanceof EtcdError) return error.message;
      if (signal.aborted) return null;
      throw error;
    });
    if (storeOrReason instanceof EtcdStore) return storeOrReason;
    if (signal.aborted) break;
    if (storeOrReason === null && bootstrap.kind === 'wait') await bootstrap.onWaiting?.(options).catch(() => null);
    const obstacle = storeOrReason ?? (await bootstrap.findObstacle?.()) ?? null;
    mayCreate ||= obstacle === null;
    if (obstacle === null && bootstrap.kind === 'create') continue;
    const message = obstacle ?? (bootstrap.kind === 'wait' ? bootstrap.reason : '');
    if (message !== lastMessage) onWait(message);
    lastMessage = message;
    await sleep(RETRY_MS, signal);
  }
  return null;
}

/** Formats the log message for waiting on the store. */
export function formatStoreWaitMessage({ etcd }: Pick<ServiceSettings, 'etcd'>, reason: string): string {
  return `Waiting for etcd (${etcd.endpoints.join(', ')}): ${reason}`;
}
