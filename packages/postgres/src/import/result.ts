// The outcome of a physical or logical import of an external server (the "source").

import type { WriteAccess } from '@understudy/core/import';
import type { UncopiedRelation } from './unlogged-data.ts';

export interface ImportResult {
  /** The reason why the cutover may have missed writes. It continues a sentence that begins with the source's name. */
  readonly doubt?: string | null;
  /** True if the source has stopped answering, so that asking it again would only prolong the pause. */
  readonly isSourceGone?: boolean;
  /** That of the finished copy. */
  readonly writeAccess: WriteAccess;
  readonly uncopiedRelations: readonly UncopiedRelation[];
  /** The subscriptions that cannot continue in the copy, formatted by `formatSubscriptionName`. */
  readonly detachedSubscriptions: readonly string[];
}
