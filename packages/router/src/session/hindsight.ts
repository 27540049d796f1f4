import { performance } from 'node:perf_hooks';
import { type ClientUnit, judgeAnew, leftovers, mayWrite, mayWriteUnseen, unknownNames } from '../units/client-unit.ts';
import type { SessionParts } from './session-parts.ts';

const CATALOG_LOOK_MS = 200;

type Parts = Pick<SessionParts, 'classifier' | 'evidence' | 'context'>;

/** Whether one of these, which were done, may have left anything in its session. */
export const haveLeftSomething = (units: readonly ClientUnit[], parts: Parts): Promise<boolean> =>
  isAny(units, unit => leftovers(unit) === 'state' || leftovers(unit) === 'unknown', parts);

/** Whether a unit that was lost with its server may have written there. */
export const mayHaveWritten = (lost: ClientUnit, parts: Parts): Promise<boolean> =>
  isAny([lost], unit => mayWrite(unit) || mayWriteUnseen(unit), parts);

/** Judges by the definitions of the database, for which it waits. */
async function isAny(
  units: readonly ClientUnit[],
  isSuspect: (unit: ClientUnit) => boolean,
  { classifier, evidence, context }: Parts,
): Promise<boolean> {
  // Until there is a primary that can be asked, any statement may have run any code.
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
