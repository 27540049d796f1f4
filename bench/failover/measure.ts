// Injects faults into one system while clients write, and records the write outage and any lost commits.

import { until } from '../../test/support/wait.ts';
import type { Contender, FailoverPhases } from './contender.ts';
import { CREATE_OUTAGE_TABLE, OutageWriter } from './writer.ts';

export interface FailoverRound {
  readonly fault: string;
  /** The longest gap between two acknowledged writes, or Infinity if no write succeeded within OUTAGE_LIMIT_MS. */
  readonly outageMs: number;
  readonly phases: FailoverPhases;
}

export interface FailoverMeasurement {
  readonly contender: string;
  readonly rounds: readonly FailoverRound[];
  readonly acknowledged: number;
  /**
   * Acknowledged rows missing at the end, for the writer that uses the router (`lost`) and for those that stay
   * connected to their primary (`lostPastTheRouter`). Null if the cluster did not recover.
   */
  readonly lost: number | null;
  readonly lostPastTheRouter: number | null;
}

export interface MeasurementPlan<F extends string> {
  readonly faults: readonly F[];
  readonly rounds: number;
  readonly onRound: (contender: string, round: FailoverRound) => void;
}

/** Number of rows that must be written before a fault, and again after it is undone. */
const STEADY_ROWS = 50;
export const OUTAGE_LIMIT_MS = 120_000;

class WriteTimeoutError extends Error {
  override readonly name = 'NoWrite';
}

/**
 * Runs all rounds of all faults on one new cluster. If the cluster stops accepting writes, the measurement ends with
 * that round.
 */
export async function measureFailovers<F extends string>(
  contender: Contender<F>,
  plan: MeasurementPlan<F>,
): Promise<FailoverMeasurement> {
  await contender.start();
  const writer = new OutageWriter(1, () => contender.connect());
  const directWriters: OutageWriter[] = [];
  try {
    const admin = await contender.connect();
    await admin.query(CREATE_OUTAGE_TABLE);
    await admin.end();
    writer.start();
    const rounds: FailoverRound[] = [];
    const acknowledged = (): number =>
      [writer, ...directWriters].reduce((sum, each) => sum + each.acknowledged.length, 0);
    for (const fault of plan.faults) {
      for (let i = 0; i < plan.rounds; i++) {
        await contender.whenReady();
        const round = await runRound(contender, fault, writer, directWriters).catch((error: Error): FailoverRound => {
          if (error instanceof WriteTimeoutError) return { fault, outageMs: Number.POSITIVE_INFINITY, phases: {} };
          throw error;
        });
        rounds.push(round);
        plan.onRound(contender.name, round);
        if (round.outageMs === Number.POSITIVE_INFINITY)
          return {
            contender: contender.name,
            rounds,
            acknowledged: acknowledged(),
            lost: null,
            lostPastTheRouter: null,
          };
      }
    }
    await contender.whenReady();
    await Promise.all([writer, ...directWriters].map(each => each.stop()));
    const auditor = await contender.connect();
    const lost = await writer.lost(auditor);
    let lostPastTheRouter = 0;
    for (const each of directWriters) lostPastTheRouter += await each.lost(auditor);
    await auditor.end();
    return { contender: contender.name, rounds, acknowledged: acknowledged(), lost, lostPastTheRouter };
  } finally {
    // Do not await this: a writer may still be waiting for a primary that never appears.
    for (const each of [writer, ...directWriters]) void each.stop();
    await contender.stop();
  }
}

async function runRound<F extends string>(
  contender: Contender<F>,
  fault: F,
  writer: OutageWriter,
  directWriters: OutageWriter[],
): Promise<FailoverRound> {
  await waitForSteadyWrites(writer);
  const directWriter = new OutageWriter(100 + directWriters.length, () => contender.connectToPrimary(), true);
  directWriters.push(directWriter);
  directWriter.start();
  await waitForSteadyWrites(directWriter);
  const { atMs, undo } = await contender.injectFault(fault);
  await waitForWriteAfter(writer, atMs + 100);
  await waitForSteadyWrites(writer);
  const { ms, writableAtMs } = writer.outage(atMs);
  const phases = await contender.phases(atMs, writableAtMs);
  await undo();
  await waitForSteadyWrites(writer);
  return { fault, outageMs: ms, phases };
}

async function waitForSteadyWrites(writer: OutageWriter): Promise<void> {
  const target = writer.acknowledged.length + STEADY_ROWS;
  await waitForWrites(() => writer.acknowledged.length >= target);
}

/** Waits until a row is acknowledged after `afterMs`. */
async function waitForWriteAfter(writer: OutageWriter, afterMs: number): Promise<void> {
  await waitForWrites(() => (writer.acknowledged.at(-1)?.atMs ?? 0) > afterMs);
}

async function waitForWrites(condition: () => boolean): Promise<void> {
  await until('an acknowledged write', condition, OUTAGE_LIMIT_MS).catch((error: Error) => {
    throw new WriteTimeoutError(error.message);
  });
}
