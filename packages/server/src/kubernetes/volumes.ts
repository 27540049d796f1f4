// Enlarges the volumes of a release before an upgrade. A StatefulSet's claim template cannot be changed, so the
// StatefulSet is deleted without its pods, and the upgrade creates it again.

import { MAX_REPLICAS, UnderstudyError } from '@understudy/core/cluster';
import { pollUntil } from '@understudy/os';
import { callKubernetes } from './api.ts';

interface Claim {
  readonly spec: { readonly resources: { readonly requests: { readonly storage: string } } };
}

/** Returns the bytes of a size such as 50Gi. Kubernetes rewrites sizes, for example 1024Gi as 1Ti. */
export function parseQuantity(size: string): number {
  const exponent = [...'KMGTP'].findIndex(prefix => size.includes(prefix)) + 1;
  return Number.parseInt(size, 10) * (size.endsWith('i') ? 1024 : 1000) ** exponent;
}

/**
 * Gives all claims of the StatefulSet the size `storage`, such as 50Gi. Throws `kubernetes-failed` and keeps the
 * StatefulSet if Kubernetes refuses, as it does for a storage class without expansion.
 */
export async function resizeVolumes(name: string, storage: string, log: (message: string) => void): Promise<void> {
  const path = `statefulsets/${name}`;
  const statefulSet = await callKubernetes<{ spec: { volumeClaimTemplates: readonly [Claim] } }>('GET', path);
  const current = statefulSet?.spec.volumeClaimTemplates[0].spec.resources.requests.storage;
  if (current === undefined || parseQuantity(current) === parseQuantity(storage)) return;
  for (let ordinal = 0; ordinal <= MAX_REPLICAS; ordinal++) {
    const claim = `persistentvolumeclaims/data-${name}-${ordinal}`;
    if ((await callKubernetes('GET', claim)) === null) continue;
    await callKubernetes('PATCH', claim, { spec: { resources: { requests: { storage } } } } satisfies Claim);
    log(`${claim} now requests ${storage}.`);
  }
  await callKubernetes('DELETE', `${path}?propagationPolicy=Orphan`);
  const isGone = async (): Promise<true | null> => (await callKubernetes('GET', path)) === null || null;
  if (!(await pollUntil(isGone, { timeoutMs: 60_000, intervalMs: 200 })))
    throw new UnderstudyError('kubernetes-failed', { why: `${path} is still being deleted` });
}
