// The status document of a proxy for external servers.

import type { CapacityLimit, ExternalClusterStatus } from '@understudy/core/routing';
import type { ReadStatus, RouterStatus, StatusDocument } from './types.ts';

/** The response of GET /status. `kind` tells it from the status of a cluster. */
export interface ExternalProxyStatus extends Omit<ExternalClusterStatus, 'servers'> {
  readonly kind: 'proxy';
  readonly verdict: StatusDocument['verdict'];
  /** The address on which the proxy listens, or null while it starts or stops. */
  readonly listening: string | null;
  readonly members: ExternalClusterStatus['servers'];
  readonly router: RouterStatus;
  /** Says what is configured but not in force. */
  readonly settingsWarning?: string | undefined;
  readonly reads?: ReadStatus;
  /** Only the routers can be named, because the load of the servers' machines is unknown. */
  readonly limit?: CapacityLimit;
}
