// Measures write throughput, for the tour's chapter on adding a replica.

import { setTimeout as pause } from 'node:timers/promises';
import type { ClusterFacade } from '../api/facade.ts';
import { waitFor } from './chapter-context.ts';
import { AckRecordingWriter, runThenStopWriters } from './tracked-writer.ts';

export const WRITER_COUNT = 4;
/** Writes are slower on new connections and with a cold cache, so the measurement starts after this warm-up. */
const WARM_UP_MS = 2000;
/** The best of this many samples is used, because other load on the machine can only lower the rate. */
const SAMPLE_COUNT = 4;
const SAMPLE_DURATION_MS = 1000;
const START_TIMEOUT_MS = 60_000;

/** Returns the acknowledged writes per second of a few clients that write as fast as they can. */
export async function measureWritesPerSecond(facade: ClusterFacade): Promise<number> {
  const writers = Array.from({ length: WRITER_COUNT }, () => new AckRecordingWriter(facade.url('router')));
  const totalAcknowledged = (): number => writers.reduce((sum, writer) => sum + writer.acknowledgedCount, 0);
  return await runThenStopWriters(writers, async () => {
    await waitFor('a first write of each client', START_TIMEOUT_MS, () =>
      writers.every(writer => writer.acknowledgedCount > 0) ? true : null,
    );
    await pause(WARM_UP_MS);
    let bestRate = 0;
    for (let i = 0; i < SAMPLE_COUNT; i++) {
      const [countAtStart, beganAtMs] = [totalAcknowledged(), performance.now()];
      await pause(SAMPLE_DURATION_MS);
      bestRate = Math.max(bestRate, ((totalAcknowledged() - countAtStart) * 1000) / (performance.now() - beganAtMs));
    }
    return Math.round(bestRate);
  });
}
