// Finds out what a restart of the local server would change, for the member's report.

import type { MemberReport } from '@understudy/core/cluster';
import type { PendingSettings, PostgresServer } from '../postgres/index.ts';
import type { InstalledPrograms } from './programs.ts';

/** Settings change rarely, and reading them costs more than a normal observation. */
const INTERVAL_MS = 5000;
/** Checking the binaries only takes one `stat` call. */
const PROGRAMS_INTERVAL_MS = 1000;
const DEADLINE_MS = 2000;

/** Within this time after new binaries were installed, every agent with a responsive server has reported them, unless its machine is very slow. */
export const PROGRAMS_TOLD_MS: number = PROGRAMS_INTERVAL_MS + DEADLINE_MS;

/** Periodically checks for settings that are pending a restart and for newly installed binaries. Only one check runs at a time. */
export class RestartFacts {
  readonly #server: PostgresServer;
  readonly #programs: InstalledPrograms;
  readonly #now: () => number;
  readonly #choreTime: () => number;
  #pending: PendingSettings | null = null;
  #lookedAtMs = Number.NEGATIVE_INFINITY;
  #programsDueMs = Number.NEGATIVE_INFINITY;
  #looking = false;

  /** @param maintenanceClock Clock that schedules the check of the settings. */
  constructor(server: PostgresServer, programs: InstalledPrograms, now: () => number, choreTime: () => number) {
    this.#choreTime = choreTime;
    this.#server = server;
    this.#programs = programs;
    this.#now = now;
  }

  /** The fields for the member's report. Values that are not known yet are omitted. */
  get report(): Pick<MemberReport, 'installedVersion' | 'pendingRestart' | 'limits'> {
    return { installedVersion: this.#programs.version, ...this.#pending };
  }

  /** Discards the result. Call this when the settings change or the postmaster starts or exits. */
  reset(): void {
    this.#pending = null;
    this.#lookedAtMs = Number.NEGATIVE_INFINITY;
  }

  /** Runs the checks that are due. Rejects if one fails, and that check is retried later. */
  async lookIfDue(): Promise<void> {
    if (this.#looking || this.#server.pid === null) return;
    this.#looking = true;
    try {
      await this.#lookAtSettings();
      await this.#lookAtPrograms();
    } finally {
      this.#looking = false;
    }
  }

  /** Unusable binaries, as during an installation, are checked again after the longer interval. */
  async #lookAtPrograms(): Promise<void> {
    const now = this.#now();
    if (now < this.#programsDueMs) return;
    this.#programsDueMs = now + INTERVAL_MS;
    await this.#programs.look();
    this.#programsDueMs = now + PROGRAMS_INTERVAL_MS;
  }

  async #lookAtSettings(): Promise<void> {
    const now = this.#choreTime();
    if (now - this.#lookedAtMs < INTERVAL_MS) return;
    this.#lookedAtMs = now;
    const { pid } = this.#server;
    const seen = await this.#server.readPending(DEADLINE_MS);
    if (this.#server.pid === pid && this.#lookedAtMs === now) this.#pending = seen;
  }
}
