// Decides whether a member's disks are healthy, slow, full or failing. A probe (a write and an fsync) runs in the
// background. A disk fails if the probe returns an error, or if it is overdue and nothing else makes progress.

import type { MemberReport } from '@understudy/core/cluster';
import type { ServerProcessStats } from '../../postgres/index.ts';
import { countCompletedWrites, type DiskProbe, type DiskProbeResult } from '../../postgres/os/disk.ts';
import { HangTimer } from './hang-timer.ts';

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

export class DiskMonitor {
  readonly #probe: Pick<DiskProbe, 'probe' | 'current'>;
  readonly #now: () => number;
  /** Measures the time without progress, discounting time during which the machine was starved of CPU. */
  readonly #stallTimer: HangTimer;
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
    this.#stallTimer = new HangTimer(heartbeatMs * 2);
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
  get failure(): { readonly cause: string; readonly forMs: number } | null {
    if (this.#result.kind === 'failed')
      return { cause: `${this.#result.errno} in ${this.#result.directory}`, forMs: this.#msSince(this.#resultSinceMs) };
    const forMs = Math.round(this.#stallTimer.weightedHangMs);
    return forMs < STALLED_AFTER_MS ? null : { cause: `writes hang in ${this.#probe.current.path}`, forMs };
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
      this.#stallTimer.restart(this.#now());
    });
  }

  /** Must be called in every iteration of the agent's loop. */
  update(readProcessStats: () => ServerProcessStats | null): void {
    if (!this.isOverdue) return this.#stallTimer.restart(this.#now());
    const { device } = this.#probe.current;
    const previous = this.#completedWrites;
    this.#completedWrites = device === null ? null : countCompletedWrites(device);
    if (previous !== null && previous !== this.#completedWrites && this.pendingMs < INDIRECT_PROGRESS_LIMIT_MS)
      this.#stallTimer.restart(this.#now());
    else this.#stallTimer.recordSample(this.#now(), readProcessStats(), false);
  }

  /** Records that PostgreSQL has flushed more WAL. */
  recordWalFlush(): void {
    if (this.#probe.current.holdsWal || this.pendingMs < INDIRECT_PROGRESS_LIMIT_MS)
      this.#stallTimer.restart(this.#now());
  }

  #msSince(atMs: number): number {
    return Math.round(this.#now() - atMs);
  }
}
