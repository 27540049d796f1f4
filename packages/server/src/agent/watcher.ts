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

/** How often the disk is probed; each probe is a write and an fsync. */
const DISK_INTERVAL_MS = 1000;
/** Others may fill it while the cluster writes nothing. */
const RESTING_DISK_INTERVAL_MS = 3000;
/** A server that has not answered for this long is told as unresponsive; less is a busy machine, and routers would hold work for nothing. */
const SLOW_MS = 1000;
/** A replica that is about to open looks closed for a moment. */
const CLOSED_MS = 1000;
/** One look gives up after this, and after twice as long each time that the one before got no answer: on a starved machine short ones would never end. */
const LOOK_MS = 1000;
const MAX_LOOK_MS = 8000;
/**
 * How often a look also shows that new connections are served, which costs the server a process. A postmaster that was stopped is seen at each round, from outside; what else keeps it from
 * its work (a disk) mostly keeps the look from its answer, too.
 */
const FRESH_INTERVAL_MS = 10_000;
/** A server that answers no look is greeted this often, with this much time for an answer. */
const GREET_INTERVAL_MS = 500;
const GREETED_MS = 1500;
/** What a server answers with an error lives. */
const ANSWERS: ReadonlySet<string> = new Set(['authentication-failed', 'query-failed']);

/**
 * Watches one server: a look has a deadline, and a refusal is an answer, too. At most one look
 * of the rounds is under way, and beside it those that are taken anew after an action; what the newest saw counts. What is known can be asked for
 * at any moment without waiting, so that a server that hangs does not hang its agent.
 */
export class ServerWatcher {
  readonly #server: PostgresServer;
  readonly #config: FailoverConfig;
  readonly #now: () => number;
  readonly #isResting: () => boolean;
  #report: ServerReport | null = null;
  #observation: Observation | null = null;
  #systemId: string | null = null;
  /** When the running server last answered; null until it has done so once. */
  #answeredAtMs: number | null = null;
  /** Since when it has looked like a replica that is closed. */
  #closedSinceMs: number | null = null;
  #unansweredLooks = 0;
  /** When the running server last took a new connection, and when it was last tried without a look. */
  #greetedAtMs = Number.NEGATIVE_INFINITY;
  #greetingAtMs = Number.NEGATIVE_INFINITY;
  /** It took a connection a moment ago, though it answers no look. */
  #isGreeted = false;
  #refusal: string | null = null;
  #isStopped = false;
  readonly #silence: SilenceMeter;
  readonly #messages = new MessageClock();
  /** The last report of the disk that was not well. */
  #disk: { readonly report: DiskReport; readonly sinceMs: number } | null = null;
  /** How long a probe of the disk that has not come back tells of the disk, and not of a machine without a processor to spare. */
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

  /** The last full look at a running server. */
  get observation(): Observation | null {
    return this.#observation;
  }

  /** When the running server last answered (monotonic); 0 before it has. */
  get answeredAtMs(): number {
    return this.#answeredAtMs ?? 0;
  }

  /** When the last look ended, whatever it saw. */
  get lookedAtMs(): number {
    return this.#lookedAtMs;
  }

  /** How long the last look took. */
  get lookTookMs(): number {
    return this.#lookTookMs;
  }

  /** When the last look that told something began (monotonic): what is known is true of no moment before that. */
  get knownSinceMs(): number {
    return this.#knownSinceMs;
  }

  /** Why the server refuses to be looked at, in its own words; null when it does not. */
  get refusal(): string | null {
    return this.#refusal;
  }

  /** The running server has not answered since it was started. */
  get isBlind(): boolean {
    return this.#answeredAtMs === null;
  }

  /** The server answered the last look, and its disk the last probe. */
  get isAnswering(): boolean {
    return this.#unansweredLooks === 0 && this.#refusal === null && this.#disk === null && !this.#isStopped;
  }

  /** A signal has stopped the postmaster, when it was last looked at from outside. */
  get isStopped(): boolean {
    return this.#isStopped;
  }

  /** For how long the disk has been full, whether the server runs or not; null: it has room. */
  get diskFullForMs(): number | null {
    return this.#disk?.report.kind === 'full' ? Math.round(this.#now() - this.#disk.sinceMs) : null;
  }

  get systemId(): string | null {
    return this.#systemId;
  }

  /** To be called at each round: counts the silence of a server that has not answered. */
  measureSilence(): void {
    const { pid } = this.#server;
    if (pid === null) return;
    const now = this.#now();
    if (this.#disk?.report.kind === 'hanging') this.#diskSilence.measure(now, readVitals(pid), false);
    this.#isStopped = isStopped(pid);
    // A server that answers is not looked into: that costs a few files a process.
    const isSilent = this.#isStopped || this.#silence.countedMs > this.#config.heartbeatMs;
    if (isSilent && now - this.#greetingAtMs >= GREET_INTERVAL_MS) {
      this.#greetingAtMs = now;
      void this.#greet(GREETED_MS);
    }
    // A greeting from before the silence tells nothing of it.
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

  /** What the server is now; null while nothing is known of this life of it. */
  report(): ServerReport | null {
    const silentMs = Math.round(this.#silence.countedMs);
    if (this.#report?.kind === 'starting') return { ...this.#report, sinceMs: silentMs };
    if (this.#report?.kind !== 'primary' && this.#report?.kind !== 'replica') return this.#report;
    const was = this.#report.kind;
    // Where logins wait for a lock, the transaction that holds it may be a router's: that would hold back its COMMIT from a server that is told as unresponsive, and nobody would ever get in.
    const patienceMs = this.#isGreeted ? this.#config.hangTimeoutMs : Math.min(SLOW_MS, this.#config.hangTimeoutMs);
    if (silentMs >= patienceMs) return { kind: 'unresponsive', forMs: silentMs, was };
    return this.#failing(was) ?? this.#report;
  }

  /** Must be told of each start and end of a postmaster: what was known of it is void. Its disk is the same. */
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

  /** Looks once; joins a look of this kind that is under way. */
  async look(): Promise<void> {
    this.#looking ??= this.#timedLook().finally(() => {
      this.#looking = null;
    });
    await this.#looking;
  }

  /** Looks from the beginning: what a look that is under way sees may be older than the change that was made. */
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

  /** A look during which the postmaster began or ended tells nothing: then it is taken again. */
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
      // One that began later has seen more.
      if (beganAtMs < this.#knownSinceMs) return;
      this.#answeredAtMs = this.#now();
      // What PostgreSQL has flushed meanwhile went to this disk.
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

  /** A server that takes no connections yet: nothing is known of it, unless it is a replica that is closed for longer. */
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

  /** What was seen of it before holds on: it does its work. One that has refused from its start on may be anything, and is given the time of one that starts. */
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
    // The report says what is wrong with a directory that has no identifier.
    const [stopped, systemId] = await Promise.all([this.#server.reportStopped(), this.#server.systemId().catch(() => null)]);
    if (this.#server.pid !== null) return;
    this.#observation = null;
    this.#report = stopped;
    this.#knownSinceMs = beganAtMs;
    this.#systemId = stopped.kind === 'absent' ? null : systemId;
    if (stopped.kind !== 'absent') this.#probeDisk();
  }

  /** Not awaited: a disk that does not answer must not hold up the look. */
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

/** The part of an observation that is told to others. */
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
