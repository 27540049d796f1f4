// Schedules the background scan for data corruption on the local server. The scan is throttled to a few pages per step
// and makes one full pass per day.

import { monotonicMs } from '@understudy/os';
import { CorruptionScan, type PostgresServer } from '@understudy/postgres/instance';
import { PeriodicTask } from './periodic-task.ts';

/** Interval between steps. Each step reads the server log for corruption errors and scans a few more pages. */
const INTERVAL_MS = 500;
/** Pages scanned per step. This amounts to 1 MiB per second on a replica and a quarter of that on a primary. */
const PAGES_PER_STEP = { replica: 64, primary: 16 };
/** Time from the start of one full pass to the start of the next. */
const PASS_INTERVAL_MS = 86_400_000;
/** The first pass is delayed so that it does not compete with the server's startup. */
const FIRST_PASS_DELAY_MS = 60_000;

/** Tries to find corruption in the local server's data before a client runs into it. */
export class CorruptionCheck {
  readonly #scan: CorruptionScan;
  readonly #scanTask: PeriodicTask;
  readonly #logOnlyTask: PeriodicTask;
  #passDueAtMs: number;

  /**
   * @param maintenanceClock Schedules the steps between two full passes, which only read the server log. This clock
   *   runs slowly while the cluster is idle.
   */
  constructor(server: PostgresServer, maintenanceClock: () => number) {
    const { dataDirectory, logFile } = server.spec.paths;
    this.#scan = new CorruptionScan({ dataDirectory, logFile, endpoint: () => server.endpoint });
    this.#scanTask = new PeriodicTask(INTERVAL_MS, monotonicMs);
    this.#logOnlyTask = new PeriodicTask(INTERVAL_MS, maintenanceClock);
    this.#passDueAtMs = monotonicMs() + FIRST_PASS_DELAY_MS;
  }

  /**
   * Runs the next step of the check if it is due. Returns a description of the corruption, null if no corruption is
   * known, or undefined if no step was due.
   */
  runIfDue(role: 'primary' | 'replica'): Promise<string | null | undefined> {
    return this.#scanTask.runIfDue(async () => {
      if (this.#scan.isPassComplete && monotonicMs() >= this.#passDueAtMs) {
        this.#passDueAtMs = monotonicMs() + PASS_INTERVAL_MS;
        await this.#scan.beginPass();
      }
      const step = (): Promise<string | null> => this.#scan.step(PAGES_PER_STEP[role]);
      return this.#scan.isPassComplete ? this.#logOnlyTask.runIfDue(step) : step();
    });
  }
}
