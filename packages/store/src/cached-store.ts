// The store interface for processes that need synchronous access to the cluster state.

import type { Store, VersionedState } from '@understudy/core/cluster';

/** A store that also exposes the latest state that it has received. */
export interface StoreWithCurrentState extends Store {
  readonly current: VersionedState;
}
