// A stricter health check for tests that are about to inject a fault.

import type { StatusDocument } from '../../packages/server/src/api/types.ts';

/**
 * Returns true if the cluster is healthy, no member is busy, and both ends of each replication connection report that
 * it is streaming. A cluster counts as merely healthy even while a synchronous standby reconnects.
 */
export function isSettled({ verdict, members }: StatusDocument): boolean {
  return (
    verdict === 'healthy' &&
    members.every(m => m.detail === null && (m.role === 'primary' || m.lagStages !== undefined))
  );
}
