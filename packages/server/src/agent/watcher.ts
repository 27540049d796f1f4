// Observes the local PostgreSQL server and its disk, and derives the `ServerReport` that the member publishes.
//
// An observation queries the server over a persistent connection. A ping opens a new connection without logging in, which distinguishes a hung server from one that is only waiting for a lock.

import type { FailoverConfig, ServerReport } from '@understudy/core/cluster';
import {
  type DiskReport,
  isStopped,
  type Observation,
  PostgresError,
  type PostgresServer,
  readVitals,
  replayedFile,
} from '../postgres/index.ts';
import { MessageClock } from './message-clock.ts';
import { SilenceMeter } from './silence.ts';

/** How often the disk is probed. Each probe is a write and an fsync. */
const DISK_INTERVAL_MS = 1000;
/** The disk is still probed in idle mode, because other programs can fill it. */
const RESTING_DISK_INTERVAL_MS = 3000;
/** A server is reported as unresponsive after this long without a response. A shorter delay is normal on a busy machine, and would make routers hold requests needlessly. */
const SLOW_MS = 1000;
/** A replica counts as closed only after this long, because one that is about to accept connections briefly looks the same. */
const CLOSED_MS = 1000;
/** Timeout of an observation. It doubles after each failure, up to the maximum, because short observations would never complete on an overloaded machine. */
const LOOK_MS = 1000;
const MAX_LOOK_MS = 8000;
/** How often an observation includes a ping, which costs the server a process. That can be rare: a stopped postmaster is detected from outside in every iteration, and other causes, such as a hung disk, usually block the observation too. */
const FRESH_INTERVAL_MS = 10_000;
/** Interval and timeout of pings while the server does not respond to observations. */
const GREET_INTERVAL_MS = 500;
const GREETED_MS = 1500;
/** Error codes that prove that the server is alive, because it sent them. */
const ANSWERS: ReadonlySet<string> = new Set(['authentication-failed', 'query-failed']);

/**
 * Monitors one server. The latest result is always available without waiting, so a hung server cannot hang its agent.
 *
 * Every observation has a timeout, and a refused login counts as a response. At most one periodic observation runs at a time. Observations after an action may overlap with it, and the one that started last wins.
 */
export class ServerWatcher {
  readonly #server: PostgresServer;
  readonly #config: FailoverConfig;
  readonly #now: () => number;
  readonly #isResting: () => boolean;
  #report: ServerReport | null = null;
  #observation: Observation | null = null;
  #systemId: string | null = null;
  /** When the running server last responded, or null if it has not yet. */
  #answeredAtMs: number | null = null;
  /** Since when the server has appeared to be a replica that accepts no connections. */
  #closedSinceMs: number | null = null;
  #unansweredLooks = 0;
  /** When the last successful ping began, and when the last ping outside an observation was sent. */
  #greetedAtMs = Number.NEGATIVE_INFINITY;
  #greetingAtMs = Number.NEGATIVE_INFINITY;
  /** True if the server recently responded to a ping although it does not respond to observations. */
  #isGreeted = false;
  #refusal: string | null = null;
  #isStopped = false;
  readonly #silence: SilenceMeter;
  readonly #messages = new MessageClock();
  /** The result of the last disk probe if it found a problem, otherwise null. */
  #disk: { readonly report: DiskReport; readonly sinceMs: number } | null = null;
  /** Measures how long a disk probe has been pending, discounting time during which the machine was starved of CPU. */
  readonly #diskSilence: SilenceMeter;
  #diskProbedAtMs = Number.NEGATIVE_INFINITY;
  #looking: Promise<void> | null = null;
  #lookedAtMs = Number.NEGATIVE_INFINITY;
  #lookTookMs = 0;
  #knownSinceMs = Number.NEGATIVE_INFINITY;

  constructor(server: PostgresServer, config: FailoverConfig, now: () => number, isResting: () => boolean) {
    this.#isResting = isResting;
    this.#server = server;
    this.#config = config;
    this.#now = now;
    this.#silence = new SilenceMeter(config.heartbeatMs * 2);
    this.#diskSilence = new SilenceMeter(config.heartbeatMs * 2);
  }

  /** The last complete observation of the running server. */
  get observation(): Observation | null {
    return this.#observation;
  }

  /** When the running server last responded (monotonic clock), or 0 if it has not yet. */
  get answeredAtMs(): number {
    return this.#answeredAtMs ?? 0;
  }

  /** When the last observation ended, successfully or not. */
  get lookedAtMs(): number {
    return this.#lookedAtMs;
  }

  /** How long the last observation took. */
  get lookTookMs(): number {
    return this.#lookTookMs;
  }

  /** When the last successful observation began (monotonic clock). The report reflects the server's state at or after that time. */
  get knownSinceMs(): number {
    return this.#knownSinceMs;
  }

  /** The server's error message if it rejects the agent's login or query, otherwise null. */
  get refusal(): string | null {
    return this.#refusal;
  }

  /** True if the running server has not responded to an observation since it started. */
  get isBlind(): boolean {
    return this.#answeredAtMs === null;
  }

  /** True if the last observation and the last disk probe both succeeded. */
  get isAnswering(): boolean {
    return this.#unansweredLooks === 0 && this.#refusal === null && this.#disk === null && !this.#isStopped;
  }

  /** True if the postmaster was stopped by a signal at the last check of its process state. */
  get isStopped(): boolean {
    return this.#isStopped;
  }

  /** How long the disk has been full, whether or not the server runs. Null if it has free space. */
  get diskFullForMs(): number | null {
    return this.#disk?.report.kind === 'full' ? Math.round(this.#now() - this.#disk.sinceMs) : null;
  }

  get systemId(): string | null {
    return this.#systemId;
  }

  /** Must be called in every iteration of the agent's loop. Accumulates the time for which the server or its disk has not responded. */
  measureSilence(): void {
    const { pid } = this.#server;
    if (pid === null) return;
    const now = this.#now();
    if (this.#disk?.report.kind === 'hanging') this.#diskSilence.measure(now, readVitals(pid), false);
    this.#isStopped = isStopped(pid);
    // Process statistics are read only for an unresponsive server, because that takes several file reads per process.
    const isSilent = this.#isStopped || this.#silence.countedMs > this.#config.heartbeatMs;
    if (isSilent && now - this.#greetingAtMs >= GREET_INTERVAL_MS) {
      this.#greetingAtMs = now;
      void this.#greet(GREETED_MS);
    }
    // A ping counts only if it is recent and more recent than the last response.
    this.#isGreeted = this.#greetedAtMs > (this.#answeredAtMs ?? 0) && now - this.#greetedAtMs < GREETED_MS;
    this.#silence.measure(now, isSilent ? readVitals(pid) : null, this.#isGreeted);
  }

  async #greet(limitMs: number): Promise<boolean> {
    const { pid } = this.#server;
    const beganAtMs = this.#now();
    const greeted = await this.#server.greets(limitMs);
    if (greeted && this.#server.pid === pid) this.#greetedAtMs = Math.max(this.#greetedAtMs, beganAtMs);
    return greeted;
  }

  /** Returns the server's current state, or null if nothing is known since the postmaster last started or exited. */
  report(): ServerReport | null {
    const silentMs = Math.round(this.#silence.countedMs);
    if (this.#report?.kind === 'starting') return { ...this.#report, sinceMs: silentMs };
    if (this.#report?.kind !== 'primary' && this.#report?.kind !== 'replica') return this.#report;
    const was = this.#report.kind;
    // If logins are waiting for a lock, a router's transaction may be holding it. The router would withhold its COMMIT from a server that is reported as unresponsive, which would be a deadlock, so allow more time.
    const patienceMs = this.#isGreeted ? this.#config.hangTimeoutMs : Math.min(SLOW_MS, this.#config.hangTimeoutMs);
    if (silentMs >= patienceMs) return { kind: 'unresponsive', forMs: silentMs, was };
    return this.#failing(was) ?? this.#report;
  }

  /** Must be called whenever the postmaster starts or exits. Discards everything except the state of the disk. */
  reset(): void {
    this.#observation = null;
    this.#answeredAtMs = null;
    this.#closedSinceMs = null;
    this.#unansweredLooks = 0;
    this.#greetedAtMs = Number.NEGATIVE_INFINITY;
    this.#refusal = null;
    this.#isGreeted = false;
    this.#isStopped = false;
    this.#silence.restart(this.#now());
    this.#report = this.#server.pid === null ? null : { kind: 'starting', sinceMs: 0 };
  }

  /** Observes the server, or joins the periodic observation that is in progress. */
  async look(): Promise<void> {
    this.#looking ??= this.#timedLook().finally(() => {
      this.#looking = null;
    });
    await this.#looking;
  }

  /** Always starts a new observation, because one in progress may predate the change that the caller has just made. */
  async lookAnew(): Promise<void> {
    await this.#timedLook();
  }

  async #timedLook(): Promise<void> {
    const beganAtMs = this.#now();
    await this.#look().finally(() => {
      this.#lookedAtMs = this.#now();
      this.#lookTookMs = this.#lookedAtMs - beganAtMs;
    });
  }

  /** Repeats the observation if the postmaster started or exited during it. */
  async #look(): Promise<void> {
    for (;;) {
      const { pid } = this.#server;
      if (pid === null) await this.#lookStopped();
      else await this.#lookRunning(pid);
      if (this.#server.pid === pid) return;
    }
  }

  async #lookRunning(pid: number): Promise<void> {
    const beganAtMs = this.#now();
    try {
      if (this.#answeredAtMs === null) {
        if (this.#server.isBarred || this.#unansweredLooks > 0) await this.#server.noteLogin(LOOK_MS);
        if (!(await this.#server.takesConnections())) return await this.#lookClosed(pid, beganAtMs);
      }
      const limitMs = this.#lookLimitMs();
      const isGreetingDue = beganAtMs - this.#greetedAtMs >= FRESH_INTERVAL_MS;
      const [seen, greeted] = await Promise.all([this.#server.observe(limitMs, 'kept'), isGreetingDue ? this.#greet(limitMs) : true]);
      if (this.#server.pid !== pid) return;
      if (!greeted) throw new PostgresError('server-unresponsive', 'it takes no new connection');
      this.#refusal = null;
      // An observation that started later has already delivered a newer result.
      if (beganAtMs < this.#knownSinceMs) return;
      this.#answeredAtMs = this.#now();
      // PostgreSQL has flushed more WAL, so the disk is not hung.
      if (seen.kind === 'primary' && this.#observation?.kind === 'primary' && seen.flushLsn > this.#observation.flushLsn)
        this.#diskSilence.restart(this.#answeredAtMs);
      this.#observation = this.#withMessageAge(seen, this.#answeredAtMs);
      this.#report = reportOf(this.#observation);
      this.#systemId = seen.systemId;
      this.#unansweredLooks = 0;
      this.#silence.restart(this.#answeredAtMs);
      this.#knownSinceMs = beganAtMs;
      this.#probeDisk();
    } catch (error) {
      if (!(error instanceof PostgresError)) throw error;
      if (this.#server.pid !== pid) return;
      if (ANSWERS.has(error.code)) this.#noteRefusal(error.message);
      else this.#unansweredLooks += 1;
      if (this.#answeredAtMs === null) this.#noteStarting(pid);
    }
  }

  /** Handles a server that accepts no connections. It is reported as starting, unless it is a replica that has been closed for a while. */
  async #lookClosed(pid: number, beganAtMs: number): Promise<void> {
    const isClosed = await this.#server.isClosed();
    if (this.#server.pid !== pid) return;
    this.#closedSinceMs = isClosed ? (this.#closedSinceMs ?? beganAtMs) : null;
    const isForAMoment = this.#closedSinceMs !== null && beganAtMs - this.#closedSinceMs < CLOSED_MS && !this.#server.isBarred;
    if (this.#closedSinceMs === null || isForAMoment) return this.#noteStarting(pid);
    const seen = await this.#server.observeClosed();
    if (this.#server.pid !== pid || beganAtMs < this.#knownSinceMs) return;
    this.#report = seen;
    this.#knownSinceMs = beganAtMs;
    if (seen.kind === 'replica') this.#silence.restart(this.#now());
  }

  #withMessageAge(seen: Observation, nowMs: number): Observation {
    if (seen.kind !== 'replica') return seen;
    const { receiver, source } = seen;
    const receipt = receiver && source ? { pid: source.pid, receivedAt: source.receivedAt, ageMs: receiver.lastMessageAgeMs } : null;
    const lastMessageAgeMs = this.#messages.note(receipt, nowMs);
    return { ...seen, receiver: receiver && { ...receiver, lastMessageAgeMs } };
  }

  /** A server that responded before is still working, so the last observation stays valid. One that has refused the agent since it started is in an unknown state, and gets the same time as a starting server. */
  #noteRefusal(words: string): void {
    this.#refusal = words;
    this.#unansweredLooks = 0;
    if (this.#answeredAtMs !== null) this.#silence.restart(this.#now());
  }

  #noteStarting(pid: number): void {
    if (this.#server.pid !== pid) return;
    const replaying = replayedFile(pid);
    this.#report = { kind: 'starting', sinceMs: 0, ...(replaying === null ? {} : { replaying }) };
  }

  #lookLimitMs(): number {
    return Math.min(LOOK_MS, this.#config.hangTimeoutMs) * Math.min(2 ** this.#unansweredLooks, MAX_LOOK_MS / LOOK_MS);
  }

  async #lookStopped(): Promise<void> {
    const beganAtMs = this.#now();
    // If the directory has no system identifier, the report explains what is wrong with it.
    const [stopped, systemId] = await Promise.all([this.#server.reportStopped(), this.#server.systemId().catch(() => null)]);
    if (this.#server.pid !== null) return;
    this.#observation = null;
    this.#report = stopped;
    this.#knownSinceMs = beganAtMs;
    this.#systemId = stopped.kind === 'absent' ? null : systemId;
    if (stopped.kind !== 'absent') this.#probeDisk();
  }

  /** Probes the disk in the background, so that a hung disk does not block the observation. */
  #probeDisk(): void {
    const now = this.#now();
    if (now - this.#diskProbedAtMs < (this.#isResting() ? RESTING_DISK_INTERVAL_MS : DISK_INTERVAL_MS)) return;
    this.#diskProbedAtMs = now;
    void this.#server.probeDisk(DISK_INTERVAL_MS).then(report => {
      const isSick = report.kind !== 'well';
      if (this.#disk?.report.kind !== 'hanging') this.#diskSilence.restart(this.#now());
      this.#disk = isSick ? { report, sinceMs: this.#disk?.sinceMs ?? now } : null;
    });
  }

  #failing(was: 'primary' | 'replica'): ServerReport | null {
    if (!this.#disk || this.#disk.report.kind === 'full') return null;
    const { report, sinceMs } = this.#disk;
    const isHanging = report.kind === 'hanging';
    const forMs = Math.round(isHanging ? this.#diskSilence.countedMs : this.#now() - sinceMs);
    return isHanging && forMs < SLOW_MS ? null : { kind: 'failing', was, fault: 'fsync', forMs };
  }
}

/** Extracts the part of an observation that is published to the other members. */
function reportOf(seen: Observation): ServerReport {
  if (seen.kind === 'primary') {
    const { kind, timeline, history, insertLsn, flushLsn, senders, synchronousNames, synchronousNamesInForce, failoverSlots } = seen;
    return {
      kind,
      timeline,
      history,
      insertLsn,
      flushLsn,
      senders,
      synchronousNames,
      synchronousNamesInForce,
      failoverSlots: failoverSlots ?? [],
    };
  }
  const { kind, timeline, history, receiveLsn, replayLsn, walEnd, receiver, replayPaused, followsAs } = seen;
  const { followsAt = null, replayedCommitAtMs = null, lacks } = seen;
  const replay = { receiveLsn, replayLsn, replayPaused, replayedCommitAtMs, ...(lacks ? { lacks } : {}) };
  return { kind, timeline, history, walEnd, receiver, followsAs, followsAt, ...replay };
}
