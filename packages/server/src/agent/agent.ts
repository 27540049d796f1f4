// The agent's main loop. One agent runs beside each PostgreSQL server. In every iteration it observes the server, publishes a member report to the store, calls the pure `decide` function, and hands the resulting actions to the `ActionExecutor`.
//
// The loop wakes on a timer and on every relevant change (a new cluster state, a report, the postmaster's exit). Slow work runs in the background, so a hung server never blocks the loop.

import type { EventDraft, EventKind, MemberReport, PostgresSettings, Store } from '@understudy/core/cluster';
import { calmAt, type Decision, decide, lookoutFor, lookoutTimes, overdueAtMs, type View } from '@understudy/core/failover';
import { PostgresError, type PostgresServer } from '../postgres/index.ts';
import { Doorbell } from '../waiting.ts';
import { Announcements } from './announcements.ts';
import { FactKeeper } from './facts.ts';
import { Housekeeping } from './housekeeping.ts';
import { Lookout } from './lookout.ts';
import type { AgentOptions } from './messages.ts';
import { Performer } from './performer.ts';
import type { InstalledPrograms } from './programs.ts';
import type { PromiseFile } from './promise-file.ts';
import type { PromotionNote } from './promotion-note.ts';
import { requireSystemId } from './repair.ts';
import { Rest } from './rest.ts';
import { RestartFacts } from './restart-facts.ts';
import { isAlone, ServerCare } from './server-care.ts';
import { SourceWatch } from './source-watch.ts';
import { StoreTalk } from './store-talk.ts';
import { ServerWatcher } from './watcher.ts';

/** Observation interval while the agent waits for its server to change: during an election or a promotion, or for a WAL barrier. */
const URGENT_INTERVAL_MS = 20;
/** Observation interval right after a promotion. Replicas follow within a few milliseconds, and all writes wait until the agent has seen that. */
const OPENING_INTERVAL_MS = 4;
const OPENING_MS = 100;
/** Check interval while the postmaster is stopped by a signal, so that the agent soon concludes that it will not respond. */
const STOPPED_INTERVAL_MS = 50;
/** The primary's agent keeps the short observation interval for this long after an action or a state change. */
const ACTIVE_MS = 1000;

const CORRUPT_REMEDY = ' Its data is left as it is. If another member is the primary, rename its data directory to have it copied again.';

export interface AgentPorts {
  readonly store: Store;
  readonly server: PostgresServer;
  readonly programs: InstalledPrograms;
  readonly promises: PromiseFile;
  readonly note: PromotionNote;
  readonly onEvent: (event: EventDraft) => void;
  readonly onLeft: () => void;
  readonly onReleased: () => void;
}

const monotonicMs = (): number => performance.now();

/** Writes a line to stdout, which is redirected to the member's log file. */
function log(line: string): void {
  process.stdout.write(`${new Date().toISOString()} ${line}\n`);
}

/** Runs one member's loop: observe, report, decide, act. All decisions come from `decide`, and all changes to the server go through `ActionExecutor`. */
export class Agent {
  readonly #options: AgentOptions;
  readonly #ports: AgentPorts;
  readonly #facts: FactKeeper;
  readonly #watcher: ServerWatcher;
  readonly #performer: Performer;
  readonly #housekeeping: Housekeeping;
  readonly #care: ServerCare;
  readonly #restart: RestartFacts;
  readonly #lookout: Lookout;
  readonly #source: SourceWatch;
  readonly #talk: StoreTalk;
  readonly #announcements: Announcements;
  /** Signalled when something has changed, so that the loop decides now instead of at the next tick. */
  readonly #news = new Doorbell();
  readonly #rest: Rest;
  #promisedAtMs = Number.NEGATIVE_INFINITY;
  #activeAtMs = Number.NEGATIVE_INFINITY;
  #lookFailure: Error | null = null;
  #stopping = false;

  constructor(options: AgentOptions, ports: AgentPorts) {
    this.#options = options;
    this.#ports = ports;
    const say = this.#say.bind(this);
    this.#rest = new Rest(ports.server.spec.paths, monotonicMs, () => this.#news.ring());
    const choreTime = (): number => this.#rest.choreTimeMs();
    this.#facts = new FactKeeper(options.member, monotonicMs());
    this.#talk = new StoreTalk(options, {
      store: ports.store,
      facts: this.#facts,
      say,
      onEvent: ports.onEvent,
      onNews: () => this.rouse(),
    });
    this.#announcements = new Announcements(options.member, say);
    this.#watcher = new ServerWatcher(ports.server, options.failover, monotonicMs, () => this.#rest.isResting);
    this.#housekeeping = new Housekeeping(ports.server, choreTime);
    this.#care = new ServerCare({ server: ports.server, now: monotonicMs, choreTime, say, log });
    this.#restart = new RestartFacts(ports.server, ports.programs, monotonicMs, choreTime);
    this.#lookout = new Lookout(options.failover, () => this.#news.ring());
    this.#source = new SourceWatch(options.member, ports.server, monotonicMs, () => this.#news.ring(), log);
    this.#performer = new Performer({
      member: options.member,
      server: ports.server,
      programs: ports.programs,
      repository: options.repository,
      promises: ports.promises,
      facts: this.#facts,
      watcher: this.#watcher,
      note: ports.note,
      now: monotonicMs,
      systemId: () => requireSystemId(this.#talk.state?.systemId ?? null),
      isAlone: () => isAlone(this.#talk.state ?? { members: {} }, options.member),
      say,
      log,
      onProgress: () => this.#news.ring(),
      onLeft: ports.onLeft,
      onReleased: () => {
        this.#stopping = true;
        ports.onReleased();
      },
    });
  }

  /** Runs the loop until `stop` or `stopDeciding` is called. */
  async run(): Promise<void> {
    const { server, note } = this.#ports;
    if (note.exists) {
      await server.fence();
      note.remove();
      this.#say(
        'server-fenced',
        'A promotion started but did not finish. The server was killed, so that the promotion cannot take effect later.',
      );
    }
    if (await server.adopt()) {
      this.#watcher.reset();
      this.#say('server-adopted', `PostgreSQL (process ${server.pid}) was still running. The agent took it over.`);
      await this.useSettings(server.spec.settings.operator);
    }
    const unwatch = this.#talk.listen();
    while (!this.#stopping) {
      await this.#lookIfDue();
      if (this.#stopping) break;
      const steppedAtMs = monotonicMs();
      this.#step();
      await this.#untilNextRound(steppedAtMs);
    }
    this.#rest.end();
    this.#lookout.watch([]);
    unwatch();
  }

  /** Waits until something changes, an observation is due, or the primary's report becomes overdue. Each report that arrives meanwhile postpones the last of these. */
  async #untilNextRound(steppedAtMs: number): Promise<void> {
    const leftMs = (): number => {
      const view = this.#view();
      const overdue = view !== null && overdueAtMs(view) > steppedAtMs ? overdueAtMs(view) : Number.POSITIVE_INFINITY;
      return Math.min(this.#watcher.lookedAtMs + this.#intervalMs(), overdue) - monotonicMs();
    };
    while ((await this.#news.wait(Math.max(1, Math.ceil(leftMs())))) === 'silence' && leftMs() > 0);
  }

  /** Leaves idle mode and wakes the loop, because something happened that may require a decision. */
  rouse(): void {
    this.#rest.end();
    this.#news.ring();
  }

  /** Applies the operator's PostgreSQL settings. A failure is emitted as an event instead of being thrown. */
  async useSettings(postgres: PostgresSettings): Promise<void> {
    await this.#ports.server
      .useOperatorSettings(postgres)
      .catch((error: Error) => this.#say('decision', `PostgreSQL's settings could not be applied: ${error.message}`));
    this.#restart.reset();
    this.rouse();
  }

  /** Switches to new passwords. A primary sets them on the managed roles, and a replica uses them for streaming. */
  useCredentials(credentials: AgentOptions['credentials']): void {
    this.#ports.server.useCredentials(credentials);
    this.#care.hasten();
    this.rouse();
  }

  /** Ends the loop and leaves the server running as it is. */
  retire(): void {
    this.#stopping = true;
    this.#news.ring();
  }

  /** Ends the loop and shuts the server down cleanly within the timeout. */
  async stop(deadlineMs: number): Promise<void> {
    this.retire();
    await this.#performer.abort();
    await this.#care.settle();
    await this.#ports.server.stop(deadlineMs);
  }

  /** Must be called as soon as the postmaster has exited. */
  noteExit(cause: string): void {
    if (!this.#stopping && !this.#performer.busy) this.#say('server-exited', `PostgreSQL of ${this.#options.member} ended: ${cause}.`);
    if (this.#watcher.report()?.kind === 'starting' && this.#performer.operation?.kind !== 'stopping') void this.#noteFailedStart();
    this.#watcher.reset();
    this.#facts.noteServerLife();
    this.#restart.reset();
    this.rouse();
  }

  /** Records a server that exited before it ever responded as a failed start. The next start is delayed, and repeated failures raise an alarm. */
  async #noteFailedStart(): Promise<void> {
    const failure = await this.#ports.server.startFailure();
    this.#facts.noteRepair('failed', monotonicMs(), failure.code === 'start-failed' ? 'unknown' : 'surroundings');
    this.#say('decision', `${this.#options.member} did not start: ${failure.message}.`, { failed: failure.code });
  }

  noteDrained(intentId: string): void {
    this.#facts.noteDrained(intentId);
    this.#news.ring();
  }

  /**
   * Starts an observation if the interval has passed or the postmaster has started or exited.
   *
   * Changes in the store do not trigger one: the loop acts on them at once with what it already knows, even while an observation is running. A running action observes the server itself when it finishes. The wait is bounded, so with a hung server the observation continues in the background.
   */
  async #lookIfDue(): Promise<void> {
    const intervalMs = this.#intervalMs();
    const isUnknown = this.#watcher.report() === null;
    const isRecent = this.#isCertain() && monotonicMs() - this.#watcher.lookedAtMs < intervalMs;
    if (!isUnknown && (this.#performer.busy || isRecent)) return;
    this.#watcher
      .look()
      .then(
        () => this.#noteLook(null),
        (error: Error) => this.#noteLook(error),
      )
      .finally(() => this.#news.ring());
    if ((await this.#news.wait(Math.min(intervalMs, this.#options.failover.heartbeatMs))) === 'silence') this.#rest.end();
  }

  /** Emits a persistent failure only once. At four events per second it would push everything else out of the event log. */
  #noteLook(failure: Error | null): void {
    if (failure !== null && failure.message !== this.#lookFailure?.message) {
      const isCorrupt = failure instanceof PostgresError && failure.code === 'data-directory-corrupt';
      this.#say('decision', `The server could not be checked: ${failure.message}.${isCorrupt ? CORRUPT_REMEDY : ''}`);
    }
    this.#lookFailure = failure;
  }

  /** True if the last observation began after the last action ended and after the last promise. Only then may the report count as a vote in an election. */
  #isCertain(): boolean {
    return this.#watcher.knownSinceMs >= Math.max(this.#performer.endedAtMs, this.#promisedAtMs);
  }

  #step(): void {
    this.#watcher.measureSilence();
    const report = this.#ownReport();
    const now = monotonicMs();
    const seen = this.#watcher.observation;
    if (seen) this.#facts.noteObservation(seen, this.#watcher.answeredAtMs);
    if (!report) return;
    this.#talk.noteOwn(report, now);
    if (this.#announcements.noteRoom(report.diskFullForMs === undefined)) this.#facts.noteRoom();
    this.#announcements.noteServer(report.server, seen !== null);
    // PostgreSQL writes a file at every login, so on a full disk a refused login is only a symptom and is not reported separately.
    this.#care.noteRefusal(this.#watcher.diskFullForMs === null ? this.#watcher.refusal : null, this.#watcher.isBlind);
    this.#noteCalm(now);
    this.#talk.tell(report, now, this.#restMs());
    if (report.server.kind === 'primary' || report.server.kind === 'replica')
      this.#restart.lookIfDue().catch((error: Error) => log(`what a restart would change: ${error.message}`));
    if (this.#talk.state) this.#source.round(this.#talk.state, report.server);
    this.#facts.noteSource(this.#source.facts);
    const view = this.#view();
    if (!view) return;
    this.#lookout.watch(lookoutFor(view, this.#silentWhenSeenMs(), now).map(id => view.state.members[id]!));
    const decisions = decide(view, now);
    if (decisions.some(({ action }) => action.kind !== 'alarm')) this.#rest.end();
    this.#care.round(view, report, view.state.rule?.primary === view.self && this.#facts.openTerm === view.state.rule.term);
    this.#facts.noteDamage(this.#care.isDamaged);
    if (decisions.length === 0 && !view.local.busy) this.#keepHouse(view.local.slots ?? []);
    // Alarms are not evaluated while the agent is busy, so the previous ones stay in effect.
    if (!view.local.busy) this.#announcements.noteAlarms(decisions);
    for (const decision of decisions) this.#perform(decision);
  }

  /** Must run before the report is published, because the report announces the longer idle interval. */
  #noteCalm(now: number): void {
    const view = this.#view();
    this.#rest.note(view !== null && this.#watcher.isAnswering ? calmAt(view, now) : null);
  }

  #view(): View | null {
    const { member: self, failover: config } = this.#options;
    const { state, heard, answeredAtMs: storeHeardAtMs, isChanging } = this.#talk;
    if (state === null) return null;
    return {
      self,
      config,
      state,
      members: Object.fromEntries(heard),
      local: this.#facts.local(this.#ports.promises.term, this.#performer.busy || isChanging || this.#seesThePast),
      storeHeardAtMs,
      wallMs: Date.now(),
    };
  }

  /** True if the server now refuses the agent's login, so the last observation predates the refusal. That observation is good enough to yield to another primary, but not to base changes on. */
  get #seesThePast(): boolean {
    return this.#watcher.refusal !== null && !this.#watcher.isBlind && !this.#care.isDamaged;
  }

  #perform({ action, reason, inputs }: Decision): void {
    switch (action.kind) {
      case 'alarm':
        return;
      case 'change-store':
        void this.#talk.change(action.next, reason, inputs);
        return;
      default:
        if (this.#performer.isTooSoon(action.kind)) return;
        if (action.kind === 'promise') this.#promisedAtMs = monotonicMs();
        if (action.kind === 'set-synchronous-names' && this.#talk.isUnsettled) {
          void this.#talk.settle();
          return;
        }
        this.#activeAtMs = monotonicMs();
        void this.#performer
          .perform(action, reason, inputs)
          .catch((error: Error) => this.#say('decision', `${action.kind} failed: ${error.message}`))
          .finally(() => this.#news.ring());
    }
  }

  #keepHouse(slots: readonly string[]): void {
    this.#housekeeping.round(this.#options.member, slots, this.#talk.heard).catch((error: Error) => log(`housekeeping: ${error.message}`));
  }

  #ownReport(): MemberReport | null {
    const server = this.#watcher.report();
    if (!server) return null;
    const sourceReport = this.#source.reportWith(server);
    const { diskFullForMs } = this.#watcher;
    return {
      id: this.#options.member,
      sequence: this.#talk.nextSequence,
      promisedTerm: this.#ports.promises.term,
      systemId: this.#watcher.systemId,
      server,
      operation: this.#performer.operation ?? (this.#isCertain() ? null : { kind: 'reconfiguring' }),
      postmasterPid: this.#ports.server.pid,
      serverVersion: this.#watcher.observation?.serverVersion ?? null,
      startedAtMs: this.#watcher.observation?.startedAtMs ?? null,
      ...this.#restart.report,
      openTerm: server.kind === 'primary' ? this.#facts.openTerm : null,
      openLsn: server.kind === 'primary' ? this.#facts.openLsn : null,
      xidBoundary: server.kind === 'primary' ? this.#facts.xidBoundary : null,
      restart: server.kind === 'primary' ? this.#facts.restart : null,
      ...(sourceReport === null ? {} : { source: sourceReport }),
      alarms: this.#announcements.alarms,
      ...(diskFullForMs === null ? {} : { diskFullForMs }),
      ...(this.#talk.state?.paused ? { isPaused: true } : {}),
      ...this.#care.report,
      sight: this.#lookout.sight(this.#facts.primarySilentMs(monotonicMs())),
      unansweredMs: Math.round(this.#talk.unansweredMs(monotonicMs())),
    };
  }

  #say(kind: EventKind, message: string, inputs: EventDraft['inputs'] = {}): void {
    const term = typeof inputs['term'] === 'number' ? inputs['term'] : (this.#talk.state?.rule?.term ?? null);
    this.#ports.onEvent({ atMs: Date.now(), kind, member: this.#options.member, term, message, inputs });
  }

  /**
   * Returns the time between observations.
   *
   * Observations add load to a busy machine, so only a member that waits for its own server to change uses a short interval: a starting server, an elected primary that is not open yet, a primary whose cohort (synchronous standbys) is being changed, or a voter whose end of WAL is not certain yet. The interval is also stretched to the duration of the last observation, so that the agent is not what keeps the machine busy.
   */
  #intervalMs(): number {
    const { failover } = this.#options;
    const { heartbeatMs } = failover;
    if (this.#watcher.isStopped) return STOPPED_INTERVAL_MS;
    if (this.#rest.isResting) return heartbeatMs + this.#restMs();
    if (!this.#awaitsServer()) {
      // Observe again when the primary's next message becomes overdue, since it may have arrived after the last observation.
      const overdueInMs = lookoutTimes(failover).silentMs - this.#silentWhenSeenMs();
      return overdueInMs > 0 ? Math.min(heartbeatMs, overdueInMs) : heartbeatMs;
    }
    const isOpening = this.#talk.state?.rule?.established === false && monotonicMs() - this.#performer.endedAtMs < OPENING_MS;
    return Math.min(Math.max(isOpening ? OPENING_INTERVAL_MS : URGENT_INTERVAL_MS, this.#watcher.lookTookMs), heartbeatMs);
  }

  /** Extra delay before the next iteration in idle mode, otherwise 0. */
  #restMs(): number {
    const { member, restMs } = this.#options;
    if (!this.#rest.isResting) return 0;
    return this.#talk.state?.rule?.primary === member ? restMs.primary : restMs.replica;
  }

  /** Time since the primary's last message, as of the last observation. Messages received since then are not known yet. */
  #silentWhenSeenMs(): number {
    return this.#facts.primarySilentMs(this.#watcher.knownSinceMs);
  }

  #awaitsServer(): boolean {
    const { member } = this.#options;
    const { state, changedAtMs } = this.#talk;
    const server = this.#watcher.report();
    const leads = state?.rule?.primary === member;
    const opening = leads && !state?.standby && (!state?.rule?.established || this.#facts.openTerm !== state.rule.term);
    const changing = leads && monotonicMs() - Math.max(this.#activeAtMs, changedAtMs) < ACTIVE_MS;
    // A delayed replica may need its whole apply delay until its end of WAL is certain, and no election waits for it.
    const isDelayed = this.#options.applyDelayMs > 0;
    const uncertain =
      (server?.kind === 'starting' && !server.closed) || (server?.kind === 'replica' && server.walEnd === null && !isDelayed);
    return opening || changing || uncertain;
  }
}
