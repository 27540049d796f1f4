// Reads the local server's settings and the version of its binaries, for the member's report.

import { isDeepStrictEqual } from 'node:util';
import type { MemberReport } from '@understudy/core/cluster';
import { monotonicMs, sleep } from '@understudy/os';
import type { SettingsReport } from '@understudy/postgres/config';
import type { PostgresServer } from '@understudy/postgres/instance';
import type { InstalledBinaries } from '../state/installed-binaries.ts';

/**
 * Interval between checks of the settings. It is long because settings change rarely, and reading them costs more than
 * a normal observation.
 */
const SETTINGS_INTERVAL_MS = 5000;
/** Interval between checks of the binaries. It can be short because a check takes only one `stat` call. */
const BINARIES_INTERVAL_MS = 1000;
const QUERY_TIMEOUT_MS = 2000;
/** A server reloads some time after the signal. The wait is limited, because the wall clock may have been set back. */
const RELOAD_POLL_MS = 10;
const RELOAD_TIMEOUT_MS = 2000;

/**
 * Time within which an agent that is not idle reports newly installed binaries, provided that its server responds and
 * its machine is not very slow.
 */
export const MAX_VERSION_REPORT_DELAY_MS: number = BINARIES_INTERVAL_MS + QUERY_TIMEOUT_MS;

/**
 * Periodically reads the settings and checks for newly installed binaries. Only one check runs at
 * a time.
 */
export class SettingsMonitor {
  readonly #server: PostgresServer;
  readonly #binaries: InstalledBinaries;
  readonly #maintenanceClock: () => number;
  #fields: Partial<MemberReport> = {};
  /** The version of the cluster's settings in the files, and the wall-clock time of the last reload signal. */
  #lastReload = { settingsVersion: 0, atMs: 0 };
  #settingsCheckedAtMs = Number.NEGATIVE_INFINITY;
  #binariesDueAtMs = Number.NEGATIVE_INFINITY;
  #isChecking = false;

  /**
   * @param maintenanceClock The clock that schedules the checks. Unlike `monotonicMs`, it runs slowly while the
   *   cluster is idle.
   */
  constructor(server: PostgresServer, binaries: InstalledBinaries, maintenanceClock: () => number) {
    this.#maintenanceClock = maintenanceClock;
    this.#server = server;
    this.#binaries = binaries;
  }

  /** The fields for the member's report. Values that are not known yet are omitted. */
  get reportFields(): Partial<MemberReport> {
    return { installedVersion: this.#binaries.version, ...this.#fields };
  }

  /**
   * Call this when the postmaster starts or exits. The result settings are kept, so that a replica that differs from a
   * failed primary gets no reads during the failover either.
   */
  reset(): void {
    const { resultSettings, lacksFeedback } = this.#fields;
    this.#fields = { ...(resultSettings && { resultSettings }), ...(lacksFeedback && { lacksFeedback }) };
    this.#settingsCheckedAtMs = Number.NEGATIVE_INFINITY;
  }

  /** Reloads the server if it runs, and makes the next check of the settings due. */
  reloadServer(settingsVersion: number = this.#lastReload.settingsVersion): void {
    const isRunning = this.#server.pid !== null;
    this.#lastReload = { settingsVersion, atMs: isRunning ? Date.now() : 0 };
    if (isRunning) this.#server.reload();
    this.#settingsCheckedAtMs = Number.NEGATIVE_INFINITY;
  }

  /** Runs the checks that are due, and calls `onChange` for new settings. Rejects if a check fails. */
  async checkIfDue(onChange: () => void): Promise<void> {
    if (this.#isChecking || this.#server.pid === null) return;
    this.#isChecking = true;
    try {
      const before = this.#fields;
      await this.#checkSettings();
      if (!isDeepStrictEqual(before, this.#fields)) onChange();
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
    const now = this.#maintenanceClock();
    if (now < this.#binariesDueAtMs) return;
    this.#binariesDueAtMs = now + SETTINGS_INTERVAL_MS;
    await this.#binaries.refresh();
    this.#binariesDueAtMs = now + BINARIES_INTERVAL_MS;
  }

  /** Repeats the check if the server was reloaded or restarted meanwhile. */
  async #checkSettings(): Promise<void> {
    while (this.#server.pid !== null && this.#maintenanceClock() - this.#settingsCheckedAtMs >= SETTINGS_INTERVAL_MS) {
      const startedAtMs = (this.#settingsCheckedAtMs = this.#maintenanceClock());
      const { settingsVersion, atMs } = this.#lastReload;
      const { loadedAtMs: _, ...fields } = await this.#readAfterReload(atMs);
      if (this.#settingsCheckedAtMs === startedAtMs) this.#fields = { ...fields, settingsVersion };
    }
  }

  async #readAfterReload(signalledAtMs: number): Promise<SettingsReport> {
    const deadlineAtMs = monotonicMs() + RELOAD_TIMEOUT_MS;
    for (;;) {
      const report = await this.#server.readSettingsReport(QUERY_TIMEOUT_MS);
      if (report.loadedAtMs >= signalledAtMs || monotonicMs() > deadlineAtMs) return report;
      await sleep(RELOAD_POLL_MS);
    }
  }
}
