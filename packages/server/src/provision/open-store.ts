// Opens the etcd store when a member or proxy starts, waiting until etcd is reachable and has a cluster.

import type { ClusterState } from '@understudy/core/cluster';
import type { ServiceSettings } from '../settings/service.ts';
import { EtcdError } from '../store/etcd/gateway.ts';
import { EtcdStore } from '../store/etcd/store.ts';
import { sleep } from '../waiting.ts';
import { currentEtcdOptions } from './etcd-certificate.ts';

const RETRY_MS = 500;

/** What to do while etcd has no cluster: create its initial state, or wait. */
export type BootstrapPlan =
  | { readonly kind: 'begin'; readonly state: () => Promise<ClusterState> }
  | { readonly kind: 'wait'; readonly why: string };

/** Opens the store, retrying because a machine may boot before etcd does. `onWait` is called with the reason for waiting whenever that reason changes. Returns null if `signal` is aborted first. */
export async function waitForStore(
  config: Pick<ServiceSettings, 'etcd' | 'etcdTls'>,
  bootstrap: BootstrapPlan,
  stop: AbortSignal,
  onWait: (why: string) => void,
): Promise<EtcdStore | null> {
  let lastMessage = '';
  while (!stop.aborted) {
    const why = await EtcdStore.open(
      currentEtcdOptions(config),
      bootstrap.kind === 'begin' ? bootstrap.state : null,
    ).catch((error: unknown) => {
      if (error instanceof EtcdError) return error.message;
      throw error;
    });
    if (why instanceof EtcdStore) return why;
    const message = why ?? (bootstrap.kind === 'wait' ? bootstrap.why : '');
    if (message !== lastMessage) onWait(message);
    lastMessage = message;
    await sleep(RETRY_MS, stop);
  }
  return null;
}

/** Formats the log message for waiting on the store. */
export function formatWaitingMessage({ etcd }: Pick<ServiceSettings, 'etcd'>, why: string): string {
  return `Waiting for the store (${etcd.endpoints.join(', ')}): ${why}`;
}
