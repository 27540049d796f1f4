import {
  type ClusterState,
  type EventDraft,
  type EventKind,
  eventsOfChange,
  type MemberId,
  type MemberReport,
  type Store,
  type VersionedState,
} from '@understudy/core/cluster';
import { type Decision, hear, type HeardMember } from '@understudy/core/failover';
import type { FactKeeper } from './facts.ts';
import type { AgentOptions } from './messages.ts';

/** A change that others won is decided anew at once; a store that does not answer is asked again after this. */
const STORE_RETRY_MS = 200;

const monotonicMs = (): number => performance.now();

interface TalkPorts {
  readonly store: Store;
  readonly facts: FactKeeper;
  readonly say: (kind: EventKind, message: string) => void;
  readonly onEvent: (event: EventDraft) => void;
  /** Something is known that may decide otherwise. */
  readonly onNews: () => void;
}

/** What a member and the others tell each other through the store: its reports and theirs, and changes of the state. */
export class StoreTalk {
  readonly #options: AgentOptions;
  readonly #ports: TalkPorts;
  readonly #heard = new Map<MemberId, HeardMember>();
  #now: VersionedState | null = null;
  #answeredAtMs = monotonicMs();
  #backAtMs = monotonicMs();
  #sequence = 0;
  #lastTold = { signature: '', atMs: Number.NEGATIVE_INFINITY, restMs: 0 };
  #isChanging = false;
  /** The outcome of a change that was sent is not known; at the beginning there may be one of an earlier life. */
  #isUnsettled = true;
  #changedAtMs = Number.NEGATIVE_INFINITY;
  #retryAtMs = 0;

  constructor(options: AgentOptions, ports: TalkPorts) {
    this.#options = options;
    this.#ports = ports;
  }

  /** The newest state; null before the first. */
  get state(): ClusterState | null {
    return this.#now?.state ?? null;
  }

  /** The newest report of each member, this one's own too. */
  get heard(): ReadonlyMap<MemberId, HeardMember> {
    return this.#heard;
  }

  /** When the newest report was sent that the store has answered. */
  get answeredAtMs(): number {
    return this.#answeredAtMs;
  }

  /** For how long the store has answered nothing, apart from a rest, in which it was not asked. */
  unansweredMs(now: number): number {
    return Math.max(0, now - this.#answeredAtMs - this.#lastTold.restMs);
  }

  get nextSequence(): number {
    return this.#sequence + 1;
  }

  get isChanging(): boolean {
    return this.#isChanging;
  }

  get isUnsettled(): boolean {
    return this.#isUnsettled;
  }

  /** When a change was last begun. */
  get changedAtMs(): number {
    return this.#changedAtMs;
  }

  /** Returns how to stop. */
  listen(): () => void {
    return this.#ports.store.watch({ state: now => this.#hearState(now), report: report => this.#hearReport(report) });
  }

  #hearState(now: VersionedState): void {
    const at = monotonicMs();
    if (this.#now && now.revision <= this.#now.revision) return;
    this.#now = now;
    this.#ports.facts.noteState(now.state, at);
    this.#ports.onNews();
  }

  #hearReport(report: MemberReport): void {
    const at = monotonicMs();
    if (report.id === this.#options.member) return;
    const known = this.#heard.get(report.id);
    const { leaseMs } = this.#options.failover;
    this.#heard.set(report.id, hear(known, report, at, { leaseMs, storeBackAtMs: this.#backAtMs }));
    this.#ports.facts.noteReport(report, at);
    if (!known || signatureOf(known.report) !== signatureOf(report)) this.#ports.onNews();
  }

  /** What this member knows of itself goes into its own decisions at once, whether or not it is told. */
  noteOwn(report: MemberReport, now: number): void {
    this.#heard.set(report.id, { report, heardAtMs: now });
    this.#ports.facts.noteReport(report, now);
  }

  /** At every heartbeat, and at once when something has changed that others decide by. `restMs`: by how much the next heartbeat will be late. */
  tell(report: MemberReport, now: number, restMs: number): void {
    const signature = signatureOf(report);
    const last = this.#lastTold;
    if (signature === last.signature && restMs === last.restMs && now - last.atMs < this.#options.failover.heartbeatMs - 10) return;
    this.#lastTold = { signature, atMs: now, restMs };
    this.#sequence = report.sequence;
    this.#ports.store.report(restMs === 0 ? report : { ...report, restMs }).then(
      () => {
        this.#ports.facts.noteLease(now);
        if (now - this.#answeredAtMs - last.restMs > this.#options.failover.leaseMs) this.#backAtMs = monotonicMs();
        // As of the sending: news that was held up on its way must not make the silence of others look longer than it was.
        this.#answeredAtMs = Math.max(this.#answeredAtMs, now);
        // Whoever is missing is now known to have been missing for longer.
        if (report.sight) this.#ports.onNews();
      },
      () => undefined,
    );
  }

  /** Nothing happens while another change is under way, or the store has just failed: it is decided again. */
  async change(next: ClusterState, reason: string, inputs: Decision['inputs']): Promise<void> {
    await this.#swap(async before => {
      this.#changedAtMs = monotonicMs();
      try {
        const result = await this.#ports.store.change(before.revision, next);
        this.#isUnsettled = false;
        this.#hearState(result.now);
        if (result.kind === 'conflict') return;
        for (const event of eventsOfChange(before.state, next, { by: this.#options.member, atMs: Date.now(), reason, inputs }))
          this.#ports.onEvent(event);
      } catch (error) {
        this.#isUnsettled = true;
        this.#ports.say('decision', `The store could not be changed: ${(error as Error).message}`);
        throw error;
      }
    });
  }

  /**
   * A change whose answer was lost (by an earlier life of this agent, too) may still come into force. Before PostgreSQL's names follow what the store
   * seems to say, the unchanged state is swapped for itself: then nothing that was sent before can take effect any more.
   */
  async settle(): Promise<void> {
    await this.#swap(async ({ revision, state }) => {
      this.#hearState((await this.#ports.store.change(revision, state)).now);
      this.#isUnsettled = false;
    });
  }

  /** One at a time; after one that failed the store is left alone for a moment. */
  async #swap(swap: (before: VersionedState) => Promise<void>): Promise<void> {
    if (!this.#now || this.#isChanging || monotonicMs() < this.#retryAtMs) return;
    this.#isChanging = true;
    await swap(this.#now)
      .catch(() => {
        this.#retryAtMs = monotonicMs() + STORE_RETRY_MS;
      })
      .finally(() => {
        this.#isChanging = false;
        this.#ports.onNews();
      });
  }
}

/** What others decide by; a change of it is told at once, the rest with the next heartbeat. */
function signatureOf(report: MemberReport): string {
  const { server, promisedTerm, openTerm, operation, alarms, startedAtMs, pendingRestart, installedVersion, sight } = report;
  const parts: unknown[] = [
    server.kind,
    promisedTerm,
    openTerm,
    operation?.kind,
    alarms.join(),
    report.findings?.map(({ code }) => code).join(),
    report.isDamaged,
    report.isPaused,
    report.diskFullForMs !== undefined,
    startedAtMs,
    report.restart?.before,
    pendingRestart?.join(),
    installedVersion,
    sight?.reached.join(),
    sight?.refused?.join(),
    sight?.lost.join(),
    report.source?.servers.map(({ host, port, role }) => `${host}:${port} ${role}`).join(),
    report.source?.endsWithShutdown,
  ];
  if (server.kind === 'replica') {
    const { walEnd, receiver, followsAs, replayPaused, timeline } = server;
    parts.push(followsAs, receiver?.streaming, replayPaused, timeline, followsAs === null ? walEnd?.lsn : walEnd !== null);
  }
  if (server.kind === 'primary') parts.push(server.timeline, server.synchronousNames, server.synchronousNamesInForce);
  return parts.map(String).join('|');
}
