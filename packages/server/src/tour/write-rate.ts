// Measures write throughput, for the tour's chapter on adding a replica.

import { setTimeout as pause } from 'node:timers/promises';
import type { ClusterFacade } from '../api/facade.ts';
import { Ledger, whileWriting } from './ledger.ts';
import { until } from './stage.ts';

export const WRITERS = 4;
/** New connections and a cold cache are slower. After the warm-up the best sample counts, since other load on the machine can only lower the rate. */
const WARM_UP_MS = 2000;
const TIMES = 4;
const MEASURED_MS = 1000;
const BEGIN_LIMIT_MS = 60_000;

/** Returns the acknowledged writes per second of a few clients that write as fast as they can. */
export async function writesPerSecond(facade: ClusterFacade): Promise<number> {
  const ledgers = Array.from({ length: WRITERS }, () => new Ledger(facade.url('router')));
  const acknowledged = (): number => ledgers.reduce((sum, ledger) => sum + ledger.acknowledged, 0);
  return await whileWriting(ledgers, async () => {
    await until('a first write of each client', BEGIN_LIMIT_MS, () => (ledgers.every(ledger => ledger.acknowledged > 0) ? true : null));
    await pause(WARM_UP_MS);
    let best = 0;
    for (let i = 0; i < TIMES; i++) {
      const [before, beganAtMs] = [acknowledged(), performance.now()];
      await pause(MEASURED_MS);
      best = Math.max(best, ((acknowledged() - before) * 1000) / (performance.now() - beganAtMs));
    }
    return Math.round(best);
  });
}
