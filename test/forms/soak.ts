// Repeats the events between periods of uneven traffic, and compares the end with the time after the first round.

import { readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import type { FormRun } from './run.ts';

/** Each period's length and think time. Some idle periods outlast every idle timeout of the router. */
const RESTS = [
  [20_000, 300],
  [15_000, null],
  [40_000, 3000],
  [10_000, 50],
  [130_000, null],
  [30_000, 1000],
  [60_000, 500],
] as const;
const MEASURE_MS = 60_000;
const FINAL_MS = 300_000;

interface Usage {
  readonly heapMb: number;
  readonly files: number;
}

/** Returns the highest usage of each kind of process, because a failover replaces some processes. */
async function measureUsage(): Promise<ReadonlyMap<string, Usage>> {
  const directory = process.env['TEST_USAGE_DIRECTORY']!;
  writeFileSync(join(directory, 'request'), '.', { flag: 'a' });
  await sleep(10_000);
  const usages = new Map<string, Usage>();
  for (const file of readdirSync(directory).filter(name => name.endsWith('.json'))) {
    const { name, heapMb, files } = JSON.parse(readFileSync(join(directory, file), 'utf8'));
    const other = usages.get(name) ?? { heapMb, files };
    usages.set(name, { heapMb: Math.max(heapMb, other.heapMb), files: Math.max(files, other.files) });
    rmSync(join(directory, file));
  }
  if (usages.size === 0) throw new Error('no process has reported its usage');
  return usages;
}

/** Runs a step, prints its result, and records a failure. */
export type Attempt = (title: string, step: () => Promise<unknown>) => Promise<void>;

/** `run` must have gone through the events once, as its warm-up. `endMs` is on the clock of `performance.now`. */
export async function soak(run: FormRun, events: readonly string[], endMs: number, attempt: Attempt): Promise<void> {
  const measure = async (durationMs: number) => {
    let share = Number.NaN;
    await attempt('steady traffic', async () => (share = await run.rest(durationMs, 500)));
    return { share, usages: await measureUsage() };
  };
  const before = await measure(MEASURE_MS);
  const remainingMs = (): number => endMs - FINAL_MS - performance.now();
  for (let i = 0; remainingMs() > 0; i++) {
    const [durationMs, thinkMs] = RESTS[i % RESTS.length]!;
    await attempt(thinkMs === null ? 'idle' : 'traffic', () => run.rest(Math.min(durationMs, remainingMs()), thinkMs));
    // The stride varies the order from that of the warm-up.
    const event = events[(i * 5) % events.length]!;
    if (remainingMs() > 0) await attempt(event, () => run.perform(event));
  }
  const after = await measure(Math.max(MEASURE_MS, endMs - performance.now()));
  const compare = (title: string, first: number, last: number, isSimilar: boolean) =>
    attempt(`${title}: ${first.toFixed(1)}, then ${last.toFixed(1)}`, async () => {
      if (!isSimilar) throw new Error('the difference is too large');
    });
  await compare('% of reads on replicas', 100 * before.share, 100 * after.share, after.share >= before.share - 0.1);
  for (const [name, first] of before.usages) {
    const last = after.usages.get(name) ?? { heapMb: Number.NaN, files: Number.NaN };
    await compare(`MB of heap in ${name}`, first.heapMb, last.heapMb, last.heapMb <= first.heapMb * 1.2 + 2);
    await compare(`open files in ${name}`, first.files, last.files, last.files <= first.files * 1.1 + 5);
  }
}
