// Decides whether a read on a replica may use index-only scans.
//
// On the primary, VACUUM waits for a scan that holds an index page. Replay does not, so a scan on a replica that stays
// on one page while inserts split it and a VACUUM passes returns rows that were deleted before it began. That takes a
// long read. A short one keeps these scans: its response is withheld, and if it turns out to be long or large, it is
// discarded, and the read runs again without them.

import { type CatalogSnapshot, type StatementCacheEntry } from '@understudy/sql';
import { EXPORT_BYTES, type IndexOnlyScans, LONG_READ_MS } from '../../state/in-flight-request.ts';
import { type RequestPlan } from './plan-request.ts';

const isUsuallyShort = ({ runStats }: StatementCacheEntry): boolean =>
  runStats.meanDurationMs < LONG_READ_MS / 2 && runStats.meanResponseBytes < EXPORT_BYTES / 2;

/**
 * @param canRunAgain true if the whole response can be discarded, and leaves no portal that the client may read later
 * @returns null if the request scans no table
 */
export function chooseIndexOnlyScans(
  { request, description }: RequestPlan,
  canRunAgain: boolean,
  catalog: CatalogSnapshot | null,
): IndexOnlyScans | null {
  const { complete, texts, progress } = request;
  const readsTables = ({ parsed: { referencedNames } }: StatementCacheEntry): boolean =>
    referencedNames.relations.length > 0 || catalog?.getReach(referencedNames).plansWhileRunning !== false;
  if (complete && (!description.takesSnapshot || description.onlyFetchesFromPortals || !texts.some(readsTables)))
    return null;
  return canRunAgain && !progress.isLongScan && texts.every(isUsuallyShort) ? 'if-short' : 'off';
}
