// The tour's chapter that compares write throughput with and without one more replica.

import { setTimeout as pause } from 'node:timers/promises';
import { type ChapterContext, healthyReplicas, waitFor, waitUntilReady } from './chapter-context.ts';
import { concludeAddReplica } from './conclusions.ts';
import { countTraffic, reportReadShares } from './read-counts.ts';
import { formatRates, measureInRounds } from './rounds.ts';
import { AckRecordingWriter, runThenStopWriters } from './tracked-writer.ts';

const WRITER_COUNT = 4;
/** Writes are slower on new connections, so each round starts after this many writes of every client. */
const WARM_UP_WRITES = 30;
const ROUND_MS = 600;
const WARM_UP_TIMEOUT_MS = 60_000;
const OPERATION_TIMEOUT_MS = 600_000;

/** Adds and removes a replica between the rounds. The last round has the replica, so it stays. */
export async function runAddReplicaChapter(context: ChapterContext): Promise<string> {
  const { facade, report } = context;
  const replicaCount = healthyReplicas(await waitUntilReady(facade)).length;
  report('load', `${WRITER_COUNT} clients insert rows as fast as they can`);
  let added: string | null = null;
  const rates = await measureInRounds(async setup => {
    if (setup === 'changed' && added === null)
      added = (await facade.perform({ kind: 'add-replica' }, OPERATION_TIMEOUT_MS)).member;
    else if (setup === 'baseline' && added !== null) {
      await facade.perform({ kind: 'remove-replica', id: added }, OPERATION_TIMEOUT_MS);
      added = null;
    }
    await waitUntilReady(facade);
    return await measureWritesPerSecond(facade.url('router'));
  });
  const label = (count: number): string => `${count} replica${count === 1 ? '' : 's'}`;
  report(label(replicaCount), formatRates(rates.baseline, 'writes'));
  report(label(replicaCount + 1), formatRates(rates.changed, 'writes'));
  const { reads } = await countTraffic(context);
  reportReadShares(context, reads);
  return concludeAddReplica(rates, added!, reads[added!] ?? 0);
}

function measureWritesPerSecond(url: string): Promise<number> {
  const writers = Array.from({ length: WRITER_COUNT }, () => new AckRecordingWriter(url));
  const countWrites = (): number => writers.reduce((sum, writer) => sum + writer.acknowledgedCount, 0);
  return runThenStopWriters(writers, async () => {
    await waitFor('The warm-up', WARM_UP_TIMEOUT_MS, () =>
      writers.every(writer => writer.acknowledgedCount >= WARM_UP_WRITES) ? true : null,
    );
    const [countAtStart, startedAtMs] = [countWrites(), performance.now()];
    await pause(ROUND_MS);
    return ((countWrites() - countAtStart) * 1000) / (performance.now() - startedAtMs);
  });
}
