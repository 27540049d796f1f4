// Observes the local PostgreSQL server and its disk, and derives the `ServerReport` that the member publishes.
//
// An observation queries the server over a persistent connection. A ping opens a new connection without logging in.
// Pings distinguish a hung server from a server whose sessions are only waiting for a lock.

import { type FailoverConfig, PostgresError, pick, type ServerReport } from '@understudy/core/cluster';
import {
  findWalFileBeingReplayed,
  isProcessSuspended,
  ProgressTimer,
  readOwnCpuWaitMs,
  readServerProcessStats,
} from '@understudy/os';
import type { PostgresServer, ServerObservation } from '@understudy/postgres/instance';
import { WalStallMonitor } from './commit-monitors.ts';
import { DiskMonitor } from './disk-monitor.ts';
import { HangTimer } from './hang-timer.ts';
import { LoginProbe } from './login-probe.ts';
import { WalReceiverMessageAgeTracker } from './receiver-message-clock.ts';

/** How often the disk is probed. Each probe is a write and an fsync. */
const DISK_PROBE_INTERVAL_MS = 1000;
/** A probe that takes this long may explain an unresponsive server. Such a server's disk is probed this often. */
const DISK_WAIT_MS = 200;
/**
 * How often the disk is probed while the cluster has no writes. Probing continues then, because other programs can fill
 * the disk.
 */
const IDLE_DISK_PROBE_INTERVAL_MS = 3000;
/**
 * A server is reported as unresponsive after this long without a response. Shorter delays are normal on a busy machine,
 * and reporting them would make routers hold requests needlessly.
 */
const UNRESPONSIVE_AFTER_MS = 1000;
/**
 * Once a replica has rejected connections for this long, the agent reads the replica's state from its files. The delay
 * is needed because a replica that starts normally also rejects connections briefly.
 */
const REJECTING_CONNECTIONS_GRACE_MS = 1000;
/**
 * Timeout of an observation. The timeout doubles after each failure, up to the maximum, because on an overloaded
 * machine no observation would complete within a short timeout.
 */
const OBSERVE_TIMEOUT_MS = 1000;
const MAX_OBSERVE_TIMEOUT_MS = 8000;
/**
 * How often an observation includes a ping. Each ping makes the server fork a process. Rare pings are enough: a
 * postmaster stopped by a signal is detected from its process state in every iteration, and other causes of a hang,
 * such as a hung disk, usually block the observation's query too.
 */
const HEALTHY_PING_INTERVAL_MS = 10_000;
/** Interval and timeout of pings while the server does not respond to observations. */
const UNRESPONSIVE_PING_INTERVAL_MS = 500;
const PING_TIMEOUT_MS = 1500;
/**
 * The first part of a primary's refusal of logins does not count against timeouts. The replicas need that time to try
 * their own logins, because they may have the same fault, and must then not be promoted.
 */
const PRIMARY_REFUSAL_GRACE_MS = 6000;
/** Codes of errors that the server itself sent. Such an error proves that the server is alive. */
const SERVER_ALIVE_ERRORS: ReadonlySet<string> = new Set(['authentication-failed', 'query-failed']);

/**
 * Monitors one server. The latest result is always available without waiting, so a hung server cannot hang its agent.
 *
 * Every observation has a timeout. Once the server has responded, a refused login does not count as a hang. At most one
 * periodic observation runs at a time, but one started by `observeAfterChange` may overlap with it. In that case the
 * result of the observation that started last is kept.
 */
export class ServerMonitor {
  readonly disk: DiskMonitor;
  readonly #server: PostgresServer;
  readonly #config: FailoverConfig;
  readonly #now: () => number;
  readonly #isIdle: () => boolean;
  #report: ServerReport | null = null;
  #observation: ServerObservation | null = null;
  #systemId: string | null = null;
  /** When the running server last responded, or null if it has not yet. */
  #respondedAtMs: number | null = null;
  /** When the server was first seen to be a replica that rejects connections. Null if it is not in that state. */
  #rejectingConnectionsSinceMs: number | null = null;
  #failedObservations = 0;
  /** When the last successful ping began. */
  #pingSucceededAtMs = Number.NEGATIVE_INFINITY;
  /** When the last ping to an unresponsive server was sent. Pings that are part of an observation do not count. */
  #pingSentAtMs = Number.NEGATIVE_INFINITY;
  /** True if the server recently responded to a ping although it does not respond to observations. */
  #respondsToPing = false;
  #loginError: string | null = null;
  #loginProbe: LoginProbe;
  #isSuspended = false;
  /**
   * The first signs of a hang, from which its reported duration counts. The last response would be wrong: an idle
   * server is seldom asked, and the sessions of a suspended postmaster still answer.
   */
  #suspendedSinceMs: number | null = null;
  #unansweredSinceMs: number | null = null;
  #progressTimer: ProgressTimer | null = null;
  readonly #walStall: WalStallMonitor;
  readonly #hangTimer: HangTimer;
  readonly #messageAgeTracker = new WalReceiverMessageAgeTracker();
  #runningObservation: Promise<void> | null = null;
  #observedAtMs = Number.NEGATIVE_INFINITY;
  #observeDurationMs = 0;
  #validAsOfMs = Number.NEGATIVE_INFINITY;

  constructor(server: PostgresServer, config: FailoverConfig, now: () => number, isIdle: () => boolean) {
    this.#isIdle = isIdle;
    this.#server = server;
    this.#config = config;
    this.#now = now;
    this.#hangTimer = new HangTimer(config.heartbeatMs * 2);
    this.#walStall = new WalStallMonitor(server);
    this.#loginProbe = new LoginProbe(server, now);
    this.disk = new DiskMonitor(server.disk, config.heartbeatMs, now);
  }

  /** The last complete observation of the running server. */
  get observation(): ServerObservation | null {
    return this.#observation;
  }

  /** When the running server last responded (monotonic clock), or 0 if it has not yet. */
  get respondedAtMs(): number {
    return this.#respondedAtMs ?? 0;
  }

  /** When the last observation ended, successfully or not. */
  get observedAtMs(): number {
    return this.#observedAtMs;
  }

  /** How long the last observation took. */
  get observeDurationMs(): number {
    return this.#observeDurationMs;
  }

  /**
   * When the last successful observation began (monotonic clock). The report reflects the server's state at or after
   * that time.
   */
  get validAsOfMs(): number {
    return this.#validAsOfMs;
  }

  /** The server's error message if it rejects the agent's login or query, otherwise null. */
  get loginError(): string | null {
    return this.#loginError;
  }

  /** True if the running server has not responded to an observation since it started. */
  get hasNeverResponded(): boolean {
    return this.#respondedAtMs === null;
  }

  /**
   * True if the last observation and the last disk probe both succeeded, and the postmaster is not stopped by a signal.
   */
  get isHealthy(): boolean {
    return this.#failedObservations === 0 && this.#loginError === null && this.disk.isHealthy && !this.#isSuspended;
  }

  /** True if the postmaster was stopped by a signal (SIGSTOP) at the last check of its process state. */
  get isSuspended(): boolean {
    return this.#isSuspended;
  }

  get systemId(): string | null {
    return this.#systemId;
  }

  /**
   * Must be called in every iteration of the agent's loop. Accumulates the time for which the server or its disk has
   * not responded. Also checks whether the postmaster is stopped by a signal, and pings an unresponsive server.
   * Logins are tried more often while `isPrimaryRefusing`.
   */
  updateHangTimers(isPrimaryRefusing = false): void {
    const { pid } = this.#server;
    this.disk.update(readOwnCpuWaitMs);
    if (pid === null) return;
    const now = this.#now();
    this.#isSuspended = isProcessSuspended(pid);
    this.#suspendedSinceMs = this.#isSuspended ? (this.#suspendedSinceMs ?? now) : null;
    // A server that shuts down answers no queries. The shutdown has its own timeout.
    if (this.#server.isShuttingDown) return this.#hangTimer.restart(now);
    this.#discardUnobservedTime(now);
    void this.#loginProbe.runIfDue(this.#loginError !== null || isPrimaryRefusing, this.#isIdle());
    // Process statistics are read only for an unresponsive server, because that takes several file reads per process.
    const isUnresponsive = this.#isSuspended || this.#hangTimer.weightedHangMs > this.#config.heartbeatMs;
    if (isUnresponsive && now - this.#pingSentAtMs >= UNRESPONSIVE_PING_INTERVAL_MS) {
      this.#pingSentAtMs = now;
      void this.#ping(PING_TIMEOUT_MS);
    }
    // A successful ping counts only if it is recent and came after the server's last response to an observation.
    this.#respondsToPing =
      this.#pingSucceededAtMs > (this.#respondedAtMs ?? 0) && now - this.#pingSucceededAtMs < PING_TIMEOUT_MS;
    // A server that waits for its disk is not hung, and killing it would not help. The disk is judged instead.
    const hasResponded = this.#respondedAtMs !== null;
    this.#probeDisk(hasResponded && this.#hangTimer.weightedHangMs > 2 * this.#config.heartbeatMs && !this.#isIdle());
    if (hasResponded && !this.#isSuspended && this.disk.pendingMs > DISK_WAIT_MS) {
      if (this.disk.isOverdue) {
        this.#hangTimer.restart(now);
        this.#walStall.reset();
      }
      return;
    }
    this.#hangTimer.recordSample(now, isUnresponsive ? readServerProcessStats(pid) : null, this.#respondsToPing);
  }

  /** Returns `MemberReport.noProgressMs`, or null if the server is stopped or runs as the primary. */
  measureNoProgressMs(): number | null {
    const { pid } = this.#server;
    if (pid === null || this.#report?.kind === 'primary') return null;
    this.#progressTimer ??= new ProgressTimer(pid);
    return this.#progressTimer.update();
  }

  async #ping(timeoutMs: number): Promise<boolean> {
    const { pid } = this.#server;
    const startMs = this.#now();
    const pingSucceeded = await this.#server.ping(timeoutMs);
    if (pingSucceeded && this.#server.pid === pid) this.#pingSucceededAtMs = Math.max(this.#pingSucceededAtMs, startMs);
    return pingSucceeded;
  }

  /** Returns the server's current state, or null if nothing is known since the postmaster last started or exited. */
  report(): ServerReport | null {
    const hangMs = Math.round(Math.max(this.#hangTimer.weightedHangMs, this.#walStall.overdueMs));
    const refusing = this.disk.failure ? null : this.#reportRefusal();
    if (refusing) return refusing;
    if (this.#report?.kind !== 'primary' && this.#report?.kind !== 'replica') return this.#report;
    const lastRole = this.#report.kind;
    const { failure } = this.disk;
    if (failure)
      return { kind: 'failing', was: lastRole, fault: 'fsync', forMs: failure.forMs, elapsedMs: failure.elapsedMs };
    // Allow more time if the server responds to pings, because the agent's query is then probably waiting for a lock. A
    // client transaction that runs through a router may hold that lock. If the server were reported as unresponsive,
    // the router would not forward that client's COMMIT, and the lock would never be released.
    const thresholdMs = this.#respondsToPing
      ? this.#config.hangTimeoutMs
      : Math.min(UNRESPONSIVE_AFTER_MS, this.#config.hangTimeoutMs);
    if (hangMs < thresholdMs) return this.#report;
    const now = this.#now();
    const sinceMs = Math.min(this.#suspendedSinceMs ?? now, this.#unansweredSinceMs ?? now);
    const elapsedMs = Math.round(Math.max(now - sinceMs, this.#walStall.elapsedMs(now)));
    return { kind: 'unresponsive', forMs: hangMs, elapsedMs, was: lastRole };
  }

  /** Returns the report of a server that admits nobody because of a fault of its own, or null for any other. */
  #reportRefusal(): ServerReport | null {
    const { fault } = this.#loginProbe;
    if (fault === null) return null;
    const was = this.#observation?.kind ?? fault.role;
    const isSinceStart = this.hasNeverResponded && !this.#server.isAttached;
    // Another restart would not help this replica. It is copied again (see `recordLoginRefusal`).
    if (isSinceStart && was === 'replica') return null;
    const forMs = Math.max(0, fault.forMs - (was === 'primary' ? PRIMARY_REFUSAL_GRACE_MS : 0));
    return { kind: 'unresponsive', was, forMs, elapsedMs: fault.forMs, refusal: { why: fault.why, isSinceStart } };
  }

  /**
   * Must be called whenever the postmaster starts or exits. Discards the last observation and the ping, login and hang
   * state.
   */
  reset(): void {
    this.#walStall.reset();
    this.#observation = null;
    this.#progressTimer = null;
    this.#respondedAtMs = null;
    this.#rejectingConnectionsSinceMs = null;
    this.#failedObservations = 0;
    this.#pingSucceededAtMs = Number.NEGATIVE_INFINITY;
    this.#loginError = null;
    this.#loginProbe = new LoginProbe(this.#server, this.#now);
    this.#respondsToPing = false;
    this.#isSuspended = false;
    this.#suspendedSinceMs = null;
    this.#restartHangTimer(this.#now());
    this.#report = this.#server.pid === null ? null : { kind: 'starting' };
  }

  /** Observes the server, or joins the periodic observation that is in progress. */
  async observe(): Promise<void> {
    this.#runningObservation ??= this.#timedObserve().finally(() => {
      this.#runningObservation = null;
    });
    await this.#runningObservation;
  }

  /**
   * Always starts a new observation, because an observation in progress may predate the change that the caller has just
   * made.
   */
  async observeAfterChange(): Promise<void> {
    await this.#timedObserve();
  }

  async #timedObserve(): Promise<void> {
    const startMs = this.#now();
    await this.#observe().finally(() => {
      this.#observedAtMs = this.#now();
      this.#observeDurationMs = this.#observedAtMs - startMs;
    });
  }

  /** Observes the server, and starts over if the postmaster started or exited in the meantime. */
  async #observe(): Promise<void> {
    for (;;) {
      const { pid } = this.#server;
      if (pid === null) await this.#observeNotRunning();
      else await this.#observeRunning(pid);
      if (this.#server.pid === pid) return;
    }
  }

  async #observeRunning(pid: number): Promise<void> {
    const startMs = this.#now();
    this.#discardUnobservedTime(startMs);
    this.#unansweredSinceMs ??= startMs;
    try {
      if (this.#respondedAtMs === null) {
        if (this.#server.isLoginBlocked || this.#failedObservations > 0)
          await this.#server.probeLogin(OBSERVE_TIMEOUT_MS);
        if (!(await this.#server.acceptsConnections())) return await this.#observeWithoutConnection(pid, startMs);
      }
      const timeoutMs = this.#observeTimeoutMs();
      const isPingDue = startMs - this.#pingSucceededAtMs >= HEALTHY_PING_INTERVAL_MS;
      const [observed, pingSucceeded] = await Promise.all([
        this.#server.observe(timeoutMs, 'cached'),
        isPingDue ? this.#ping(timeoutMs) : true,
      ]);
      if (this.#server.pid !== pid) return;
      if (!pingSucceeded) throw new PostgresError('server-unresponsive', 'it takes no new connection');
      this.#loginError = null;
      // An observation that started later has already delivered a newer result.
      if (startMs < this.#validAsOfMs) return;
      this.#respondedAtMs = this.#now();
      if (
        observed.kind === 'primary' &&
        this.#observation?.kind === 'primary' &&
        observed.flushLsn > this.#observation.flushLsn
      )
        this.disk.recordWalFlush();
      this.#observation = this.#withMessageAge(observed, this.#respondedAtMs);
      if (
        observed.kind === 'replica' &&
        this.#report?.kind === 'replica' &&
        observed.replayLsn !== this.#report.replayLsn
      )
        this.#progressTimer?.reset();
      this.#report = toServerReport(this.#observation);
      this.#systemId = observed.systemId;
      void this.#walStall.update(observed, startMs);
      this.#failedObservations = 0;
      this.#restartHangTimer(this.#respondedAtMs);
      this.#validAsOfMs = startMs;
    } catch (error) {
      if (!(error instanceof PostgresError)) throw error;
      if (this.#server.pid !== pid) return;
      if (SERVER_ALIVE_ERRORS.has(error.code)) this.#recordLoginError(error.message);
      else this.#failedObservations += 1;
      if (this.#respondedAtMs === null) this.#recordStarting(pid);
    }
  }

  /**
   * Observes a server that accepts no connections. The server is reported as starting, unless it is a replica that has
   * rejected connections for a while. The state of such a replica is read from its files.
   */
  async #observeWithoutConnection(pid: number, startMs: number): Promise<void> {
    const rejectsConnections = await this.#server.isUnqueryableReplica();
    if (this.#server.pid !== pid) return;
    this.#rejectingConnectionsSinceMs = rejectsConnections ? (this.#rejectingConnectionsSinceMs ?? startMs) : null;
    const isWithinGracePeriod =
      this.#rejectingConnectionsSinceMs !== null &&
      startMs - this.#rejectingConnectionsSinceMs < REJECTING_CONNECTIONS_GRACE_MS &&
      !this.#server.isLoginBlocked;
    if (this.#rejectingConnectionsSinceMs === null || isWithinGracePeriod) return this.#recordStarting(pid);
    const observed = await this.#server.observeUnqueryableReplica();
    if (this.#server.pid !== pid || startMs < this.#validAsOfMs) return;
    this.#report = observed;
    this.#validAsOfMs = startMs;
    if (observed.kind === 'replica') this.#restartHangTimer(this.#now());
  }

  #withMessageAge(observed: ServerObservation, nowMs: number): ServerObservation {
    if (observed.kind !== 'replica') return observed;
    const { receiver, source } = observed;
    const lastMessage =
      receiver && source ? { pid: source.pid, receivedAt: source.receivedAt, ageMs: receiver.lastMessageAgeMs } : null;
    const lastMessageAgeMs = this.#messageAgeTracker.update(lastMessage, nowMs);
    return { ...observed, receiver: receiver && { ...receiver, lastMessageAgeMs } };
  }

  /**
   * Records that the server rejected the agent's login or query. There are two cases:
   *
   * 1. The server has responded before. It counts as working, and the last observation stays valid.
   * 2. The server has rejected the agent ever since it started. Its state is unknown, and the hang timer keeps running
   *    as for a starting server.
   */
  #recordLoginError(message: string): void {
    this.#loginError = message;
    this.#failedObservations = 0;
    if (this.#respondedAtMs !== null) this.#restartHangTimer(this.#now());
  }

  /** Keeps the agent's sleep between two observations from counting as a hang. */
  #discardUnobservedTime(nowMs: number): void {
    if (this.#unansweredSinceMs === null && !this.#isSuspended) this.#hangTimer.restart(nowMs);
  }

  #restartHangTimer(nowMs: number): void {
    this.#unansweredSinceMs = null;
    this.#hangTimer.restart(nowMs);
  }

  #recordStarting(pid: number): void {
    if (this.#server.pid !== pid) return;
    const replaying = findWalFileBeingReplayed(pid);
    this.#report = { kind: 'starting', ...(replaying === null ? {} : { replaying }) };
  }

  #observeTimeoutMs(): number {
    const timeoutMs = Math.min(OBSERVE_TIMEOUT_MS, this.#config.hangTimeoutMs) * 2 ** this.#failedObservations;
    // A timeout closes the connection, and a new one costs a slow machine far more than the observation.
    const allowanceMs = this.#failedObservations === 0 ? 8 * this.#observeDurationMs : 2 * this.#observeDurationMs;
    return Math.min(MAX_OBSERVE_TIMEOUT_MS, Math.max(timeoutMs, allowanceMs));
  }

  async #observeNotRunning(): Promise<void> {
    const startMs = this.#now();
    // An error while reading the system identifier is ignored, because the report already describes what is wrong with
    // the data directory.
    const [stoppedReport, systemId] = await Promise.all([
      this.#server.observeStoppedServer(),
      this.#server.systemId().catch(() => null),
    ]).catch((error: unknown) => {
      // An earlier report of the stopped server came from the control file, and no longer holds.
      if (isUnreadableData(error) && this.#server.pid === null) this.#report = null;
      throw error;
    });
    if (this.#server.pid !== null) return;
    this.#observation = null;
    this.#report = stoppedReport;
    this.#validAsOfMs = startMs;
    this.#systemId = stoppedReport.kind === 'absent' ? null : systemId;
    if (stoppedReport.kind !== 'absent') this.#probeDisk(false);
  }

  #probeDisk(isUrgent: boolean): void {
    const usualIntervalMs = this.#isIdle() ? IDLE_DISK_PROBE_INTERVAL_MS : DISK_PROBE_INTERVAL_MS;
    this.disk.probeIfDue(isUrgent ? DISK_WAIT_MS : usualIntervalMs, this.#server.pid);
  }
}

/** True if the error says that the data directory has files, but not those from which a report is made. */
export function isUnreadableData(error: unknown): boolean {
  return error instanceof PostgresError && ['data-directory-corrupt', 'data-directory-foreign'].includes(error.code);
}

/** Extracts the part of an observation that is published to the other members. */
function toServerReport(observed: ServerObservation): ServerReport {
  if (observed.kind === 'primary') {
    const { logicalSlots, otherSlots } = observed;
    return {
      ...pick(observed, 'kind', 'timeline', 'history', 'insertLsn', 'flushLsn'),
      ...pick(observed, 'senders', 'synchronousNames', 'synchronousNamesInForce'),
      ...(logicalSlots ? { logicalSlots } : {}),
      ...(otherSlots ? { otherSlots } : {}),
    };
  }
  const { followsAt = null, replayedCommitAtMs = null, lacks, syncedSlots, endsWithFragment } = observed;
  return {
    ...pick(observed, 'kind', 'timeline', 'history', 'walEnd', 'receiver', 'followsAs'),
    followsAt,
    ...pick(observed, 'receiveLsn', 'replayLsn', 'replayPaused'),
    replayedCommitAtMs,
    ...(lacks ? { lacks } : {}),
    ...(syncedSlots ? { syncedSlots } : {}),
    ...(endsWithFragment ? { endsWithFragment } : {}),
  };
}
