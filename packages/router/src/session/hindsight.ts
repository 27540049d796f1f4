// Determines what requests may have done on a server that was lost and can no longer be audited. The requests are reclassified with the catalog of the next primary.

import { performance } from 'node:perf_hooks';
import { type ClientUnit, judgeAnew, leftovers, mayWrite, mayWriteUnseen, unknownNames } from '../units/client-unit.ts';
import type { SessionParts } from './session-parts.ts';

const CATALOG_LOOK_MS = 200;

type Parts = Pick<SessionParts, 'classifier' | 'evidence' | 'context'>;

/** Resolves to true if any of these completed requests may have changed session state. */
export const haveLeftSomething = (units: readonly ClientUnit[], parts: Parts): Promise<boolean> =>
  isAny(units, unit => leftovers(unit) === 'state' || leftovers(unit) === 'unknown', parts);

/** Resolves to true if a request that was lost with its server may have written there. */
export const mayHaveWritten = (lost: ClientUnit, parts: Parts): Promise<boolean> =>
  isAny([lost], unit => mayWrite(unit) || mayWriteUnseen(unit), parts);

/** Tests the requests against the catalog, and waits for it if necessary. Resolves to true if the hold timeout expires first. */
async function isAny(
  units: readonly ClientUnit[],
  isSuspect: (unit: ClientUnit) => boolean,
  { classifier, evidence, context }: Parts,
): Promise<boolean> {
  // Until a primary can be queried, assume that any statement may have run any code.
  const untilMs = performance.now() + context.options.holdTimeoutMs;
  for (;;) {
    for (const unit of units) {
      judgeAnew(unit, classifier);
      unit.isUnproven = evidence.isInDoubt;
    }
    const suspects = units.filter(isSuspect);
    if (suspects.length === 0) return false;
    const unknown = suspects.flatMap(unknownNames);
    if ((evidence.lacks(unknown) && !evidence.isInDoubt) || performance.now() > untilMs) return true;
    evidence.use(unknown);
    await evidence.learned(CATALOG_LOOK_MS);
  }
}
