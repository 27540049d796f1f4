// Decides whether a member's disks are healthy, slow, full or failing. A probe (a write and an fsync) runs in the
// background. A disk fails if the probe returns an error, or if it is overdue and nothing else makes progress.

import type { FaultDuration, MemberReport } from '@understudy/core/cluster';
import { countCompletedWrites, type DiskProbe, type DiskProbeResult } from '@understudy/os';

/** A probe is overdue after twice the duration of the previous one, within these limits. */
const [MIN_OVERDUE_MS, MAX_OVERDUE_MS] = [1000, 10_000];
/** A disk fails when it has made no progress for this long while the probe was overdue. */
const STALLED_AFTER_MS = 1000;
/** Writes that may belong to other programs or other disks count as progress only until the probe is this old. */
const INDIRECT_PROGRESS_LIMIT_MS = 20_000;
/**
 * After a failure, the disk must work for this long before its member may replace a failing primary. Disks that stalled
 * together do not recover in the same instant.
 */
const RECOVERY_MS = 3000;
/** However short of CPU the machine is, this fraction of the time counts against the disk. */
const MIN_WEIGHT = 1 / 8;

export class DiskMonitor {
  readonly #probe: Pick<DiskProbe, 'probe' | 'current'>;
  readonly #now: () => number;
  readonly #maxSpanMs: number;
  /** The time without progress, less the time that a shortage of CPU explains. */
  #stalledMs = 0;
  #sample: { readonly atMs: number; readonly cpuWaitMs: number | null } = { atMs: 0, cpuWaitMs: null };
  #progressedAtMs = Number.NEGATIVE_INFINITY;
  #isProbing = false;
  #probeStartedAtMs = Number.NEGATIVE_INFINITY;
  #overdueAfterMs = MIN_OVERDUE_MS;
  #result: DiskProbeResult = { kind: 'healthy' };
  /** When the first probe with the present kind of result began. */
  #resultSinceMs = 0;
  #completedWrites: number | null = null;
  #failedAtMs = Number.NEGATIVE_INFINITY;
  /** When the last probe began that showed a reliable disk. */
  #verifiedAtMs: number;

  constructor(probe: Pick<DiskProbe, 'probe' | 'current'>, heartbeatMs: number, now: () => number) {
    this.#probe = probe;
    this.#now = now;
    this.#maxSpanMs = heartbeatMs * 2;
    this.#verifiedAtMs = now();
  }

  /** How long the running probe has taken, or 0 if none runs. */
  get pendingMs(): number {
    return this.#isProbing ? this.#now() - this.#probeStartedAtMs : 0;
  }

  get isOverdue(): boolean {
    return this.pendingMs >= this.#overdueAfterMs;
  }

  get isHealthy(): boolean {
    return this.#result.kind === 'healthy' && !this.isOverdue;
  }

  /** Why and for how long a disk has been failing, or null. A full disk does not count. */
  get failure(): (Required<FaultDuration> & { readonly cause: string }) | null {
    if (this.#result.kind === 'failed') {
      const elapsedMs = this.#msSince(this.#resultSinceMs);
      return { cause: `${this.#result.errno} in ${this.#result.directory}`, forMs: elapsedMs, elapsedMs };
    }
    const elapsedMs = this.#msSince(Math.max(this.#probeStartedAtMs, this.#progressedAtMs));
    const forMs = Math.round(this.#stalledMs);
    return forMs < STALLED_AFTER_MS ? null : { cause: `writes hang in ${this.#probe.current.path}`, forMs, elapsedMs };
  }

  get reportFields(): Pick<MemberReport, 'diskFullForMs' | 'diskFailure' | 'diskVerifiedAgoMs'> {
    const { failure } = this;
    return {
      diskVerifiedAgoMs: this.#msSince(this.#verifiedAtMs),
      ...(failure && { diskFailure: failure.cause }),
      ...(this.#result.kind === 'full' && { diskFullForMs: this.#msSince(this.#resultSinceMs) }),
    };
  }

  /** Starts a probe, unless one is running or has begun within `intervalMs`. */
  probeIfDue(intervalMs: number, postmasterPid: number | null): void {
    const startedAtMs = this.#now();
    if (this.#isProbing || startedAtMs - this.#probeStartedAtMs < intervalMs) return;
    this.#isProbing = true;
    this.#probeStartedAtMs = startedAtMs;
    void this.#probe.probe(postmasterPid).then(result => {
      if (this.failure) this.#failedAtMs = this.#now();
      if (result.kind !== this.#result.kind) this.#resultSinceMs = startedAtMs;
      if (result.kind !== 'failed' && startedAtMs - this.#failedAtMs >= RECOVERY_MS) this.#verifiedAtMs = startedAtMs;
      this.#overdueAfterMs = Math.min(MAX_OVERDUE_MS, Math.max(MIN_OVERDUE_MS, 2 * this.pendingMs));
      this.#result = result;
      this.#isProbing = false;
      this.#completedWrites = null;
      this.#recordProgress();
    });
  }

  /**
   * Must be called in every iteration of the agent's loop. `readCpuWaitMs` returns the total time that the agent's
   * threads, which run the probe, have waited for a CPU.
   */
  update(readCpuWaitMs: () => number): void {
    if (!this.isOverdue) return this.#resetStalledTime();
    const { device } = this.#probe.current;
    const previous = this.#completedWrites;
    this.#completedWrites = device === null ? null : countCompletedWrites(device);
    if (previous !== null && previous !== this.#completedWrites && this.pendingMs < INDIRECT_PROGRESS_LIMIT_MS)
      this.#recordProgress();
    else this.#addStalledTime(readCpuWaitMs());
  }

  /** Records that PostgreSQL has flushed more WAL. */
  recordWalFlush(): void {
    if (this.#probe.current.holdsWal || this.pendingMs < INDIRECT_PROGRESS_LIMIT_MS) this.#recordProgress();
  }

  #recordProgress(): void {
    this.#progressedAtMs = this.#now();
    this.#resetStalledTime();
  }

  #resetStalledTime(): void {
    this.#stalledMs = 0;
    this.#sample = { atMs: this.#now(), cpuWaitMs: null };
  }

  #addStalledTime(cpuWaitMs: number): void {
    const spanMs = Math.min(this.#msSince(this.#sample.atMs), this.#maxSpanMs);
    const waitedMs = Math.max(0, cpuWaitMs - (this.#sample.cpuWaitMs ?? cpuWaitMs));
    this.#stalledMs += Math.max(spanMs * MIN_WEIGHT, spanMs - waitedMs);
    this.#sample = { atMs: this.#now(), cpuWaitMs };
  }

  #msSince(atMs: number): number {
    return Math.round(this.#now() - atMs);
  }
}
