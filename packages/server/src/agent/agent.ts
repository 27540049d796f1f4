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

/** While something is being waited for (an election, a promotion, a barrier), the server is looked at this often. */
const URGENT_INTERVAL_MS = 20;
/** Replicas follow a promotion within a few milliseconds, and all writes wait until that is seen. */
const OPENING_INTERVAL_MS = 4;
const OPENING_MS = 100;
/** A server that was stopped by a signal is looked at from outside this often: soon it is certain that no answer will come. */
const STOPPED_INTERVAL_MS = 50;
/** After something was done the agent stays alert for this long. */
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

/** The process's output goes to the member's log file. */
function log(line: string): void {
  process.stdout.write(`${new Date().toISOString()} ${line}\n`);
}

/** One member's loop: look, tell the others, decide, act. All that it decides comes from `decide`; all that it does goes through Performer. */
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
  /** Something has changed: decide now rather than at the next tick. */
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

  /** Runs until `stop`. */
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

  /** Until there is news, a look is due, or a report of the primary becomes overdue. Each report that comes meanwhile puts that off. */
  async #untilNextRound(steppedAtMs: number): Promise<void> {
    const leftMs = (): number => {
      const view = this.#view();
      const overdue = view !== null && overdueAtMs(view) > steppedAtMs ? overdueAtMs(view) : Number.POSITIVE_INFINITY;
      return Math.min(this.#watcher.lookedAtMs + this.#intervalMs(), overdue) - monotonicMs();
    };
    while ((await this.#news.wait(Math.max(1, Math.ceil(leftMs())))) === 'silence' && leftMs() > 0);
  }

  /** Something has happened that may call for a decision. */
  rouse(): void {
    this.#rest.end();
    this.#news.ring();
  }

  /** Takes on what the operator has set. What is wrong with it becomes an event. */
  async useSettings(postgres: PostgresSettings): Promise<void> {
    await this.#ports.server
      .useOperatorSettings(postgres)
      .catch((error: Error) => this.#say('decision', `PostgreSQL's settings could not be applied: ${error.message}`));
    this.#restart.reset();
    this.rouse();
  }

  /** A primary gives its roles these passwords, and a replica streams with them. */
  useCredentials(credentials: AgentOptions['credentials']): void {
    this.#ports.server.useCredentials(credentials);
    this.#care.hasten();
    this.rouse();
  }

  /** Decides nothing more. The server goes on as it is. */
  retire(): void {
    this.#stopping = true;
    this.#news.ring();
  }

  /** Decides nothing more, and shuts the server down cleanly within the deadline. */
  async stop(deadlineMs: number): Promise<void> {
    this.retire();
    await this.#performer.abort();
    await this.#care.settle();
    await this.#ports.server.stop(deadlineMs);
  }

  /** To be called the moment the postmaster is gone. */
  noteExit(cause: string): void {
    if (!this.#stopping && !this.#performer.busy) this.#say('server-exited', `PostgreSQL of ${this.#options.member} ended: ${cause}.`);
    if (this.#watcher.report()?.kind === 'starting' && this.#performer.operation?.kind !== 'stopping') void this.#noteFailedStart();
    this.#watcher.reset();
    this.#facts.noteServerLife();
    this.#restart.reset();
    this.rouse();
  }

  /** A server that ends before it has answered was not started: the next start waits, and after some of them a person is told. */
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
   * News from the store is acted on at once, by what is known, also while a look is under way; only time, or a postmaster that came or went, calls
   * for another look. What is under way looks by itself when it is done. A hung server does not hold up the loop: the look goes on by itself.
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

  /** A failure that stays is told once: four times a second it would push all else out of the event log. */
  #noteLook(failure: Error | null): void {
    if (failure !== null && failure.message !== this.#lookFailure?.message) {
      const isCorrupt = failure instanceof PostgresError && failure.code === 'data-directory-corrupt';
      this.#say('decision', `The server could not be checked: ${failure.message}.${isCorrupt ? CORRUPT_REMEDY : ''}`);
    }
    this.#lookFailure = failure;
  }

  /**
   * Whether what is known of the server was seen after the last change that was made to it and after the last promise: only then may the report
   * answer an election.
   */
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
    // PostgreSQL writes a file when somebody logs in: on a full disk that is what keeps the agent out.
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
    // In the middle of something nothing is judged: what stood before it still stands.
    if (!view.local.busy) this.#announcements.noteAlarms(decisions);
    for (const decision of decisions) this.#perform(decision);
  }

  /** Before the report is told, which announces the rest. */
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

  /** What is known of the server is from before it began to refuse the login: enough to give way to another, not to change anything by it. */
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
   * A look costs a busy machine more than it tells; so only a member that waits for its own server to change looks
   * often: one that starts, an elected one until it is open, a primary whose cohort is being changed, a recruit whose WAL's end is not certain yet.
   * And where looks take long they are rarer still: they must not be what keeps the machine busy.
   */
  #intervalMs(): number {
    const { failover } = this.#options;
    const { heartbeatMs } = failover;
    if (this.#watcher.isStopped) return STOPPED_INTERVAL_MS;
    if (this.#rest.isResting) return heartbeatMs + this.#restMs();
    if (!this.#awaitsServer()) {
      // The moment that a message of the primary is overdue: it may have come since the last look.
      const overdueInMs = lookoutTimes(failover).silentMs - this.#silentWhenSeenMs();
      return overdueInMs > 0 ? Math.min(heartbeatMs, overdueInMs) : heartbeatMs;
    }
    const isOpening = this.#talk.state?.rule?.established === false && monotonicMs() - this.#performer.endedAtMs < OPENING_MS;
    return Math.min(Math.max(isOpening ? OPENING_INTERVAL_MS : URGENT_INTERVAL_MS, this.#watcher.lookTookMs), heartbeatMs);
  }

  /** By how much the next round is late. */
  #restMs(): number {
    const { member, restMs } = this.#options;
    if (!this.#rest.isResting) return 0;
    return this.#talk.state?.rule?.primary === member ? restMs.primary : restMs.replica;
  }

  /** For how long no message of the primary had come at the last look. What came since then is not known yet. */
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
    // A delayed replica may take its whole delay to become certain, and nobody waits for it.
    const isDelayed = this.#options.applyDelayMs > 0;
    const uncertain =
      (server?.kind === 'starting' && !server.closed) || (server?.kind === 'replica' && server.walEnd === null && !isDelayed);
    return opening || changing || uncertain;
  }
}
