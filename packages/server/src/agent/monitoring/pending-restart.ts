// Finds out what a restart of the local server would change, for the member's report.

import type { MemberReport } from '@understudy/core/cluster';
import type { PendingRestartSettings, PostgresServer } from '../../postgres/index.ts';
import type { InstalledBinaries } from '../state/installed-binaries.ts';

/**
 * Interval between checks of the settings. It is long because settings change rarely, and reading them costs more than
 * a normal observation.
 */
const SETTINGS_INTERVAL_MS = 5000;
/** Interval between checks of the binaries. It can be short because a check takes only one `stat` call. */
const BINARIES_INTERVAL_MS = 1000;
const QUERY_TIMEOUT_MS = 2000;

/**
 * Time within which an agent reports newly installed binaries, provided that its server responds and its machine is not
 * very slow.
 */
export const MAX_VERSION_REPORT_DELAY_MS: number = BINARIES_INTERVAL_MS + QUERY_TIMEOUT_MS;

/**
 * Periodically checks for settings that are pending a restart and for newly installed binaries. Only one check runs at
 * a time.
 */
export class PendingRestartMonitor {
  readonly #server: PostgresServer;
  readonly #binaries: InstalledBinaries;
  readonly #now: () => number;
  readonly #maintenanceClock: () => number;
  #pendingSettings: PendingRestartSettings | null = null;
  #settingsCheckedAtMs = Number.NEGATIVE_INFINITY;
  #binariesDueAtMs = Number.NEGATIVE_INFINITY;
  #isChecking = false;

  /**
   * @param maintenanceClock The clock that schedules the check of the settings. Unlike `now`, it runs slowly while the
   *   cluster is idle.
   */
  constructor(server: PostgresServer, binaries: InstalledBinaries, now: () => number, maintenanceClock: () => number) {
    this.#maintenanceClock = maintenanceClock;
    this.#server = server;
    this.#binaries = binaries;
    this.#now = now;
  }

  /** The fields for the member's report. Values that are not known yet are omitted. */
  get reportFields(): Pick<MemberReport, 'installedVersion' | 'pendingRestart' | 'limits'> {
    return { installedVersion: this.#binaries.version, ...this.#pendingSettings };
  }

  /**
   * Discards the last result of the settings check, and makes the next one due. Call this when the settings change or
   * the postmaster starts or exits.
   */
  reset(): void {
    this.#pendingSettings = null;
    this.#settingsCheckedAtMs = Number.NEGATIVE_INFINITY;
  }

  /** Runs the checks that are due. Rejects if a check fails; the failed check is retried later. */
  async checkIfDue(): Promise<void> {
    if (this.#isChecking || this.#server.pid === null) return;
    this.#isChecking = true;
    try {
      await this.#checkSettings();
      await this.#checkBinaries();
    } finally {
      this.#isChecking = false;
    }
  }

  /**
   * Checks for newly installed binaries. If they are unusable, as during a package installation, the next check follows
   * after `SETTINGS_INTERVAL_MS` instead of `BINARIES_INTERVAL_MS`.
   */
  async #checkBinaries(): Promise<void> {
    const now = this.#now();
    if (now < this.#binariesDueAtMs) return;
    this.#binariesDueAtMs = now + SETTINGS_INTERVAL_MS;
    await this.#binaries.refresh();
    this.#binariesDueAtMs = now + BINARIES_INTERVAL_MS;
  }

  async #checkSettings(): Promise<void> {
    const now = this.#maintenanceClock();
    if (now - this.#settingsCheckedAtMs < SETTINGS_INTERVAL_MS) return;
    this.#settingsCheckedAtMs = now;
    const { pid } = this.#server;
    const pendingSettings = await this.#server.readPendingRestartSettings(QUERY_TIMEOUT_MS);
    if (this.#server.pid === pid && this.#settingsCheckedAtMs === now) this.#pendingSettings = pendingSettings;
  }
}
