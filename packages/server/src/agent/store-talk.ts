// The agent's connection to the store. Members never communicate directly: each publishes its report to the store, receives the others' reports from it, and changes the cluster state by compare-and-swap.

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

/** Delay before the next change after the store has failed. A change that lost to another member's is decided again at once. */
const STORE_RETRY_MS = 200;

const monotonicMs = (): number => performance.now();

interface TalkPorts {
  readonly store: Store;
  readonly facts: FactKeeper;
  readonly say: (kind: EventKind, message: string) => void;
  readonly onEvent: (event: EventDraft) => void;
  /** Called when something has changed that may lead to a different decision. */
  readonly onNews: () => void;
}

/** Publishes this member's reports, caches the cluster state and all members' reports, and submits state changes. */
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
  /** True while the outcome of a submitted change is unknown. It starts as true because a previous agent process may have left one. */
  #isUnsettled = true;
  #changedAtMs = Number.NEGATIVE_INFINITY;
  #retryAtMs = 0;

  constructor(options: AgentOptions, ports: TalkPorts) {
    this.#options = options;
    this.#ports = ports;
  }

  /** The latest cluster state, or null before the first one has arrived. */
  get state(): ClusterState | null {
    return this.#now?.state ?? null;
  }

  /** The latest report of each member, including this one. */
  get heard(): ReadonlyMap<MemberId, HeardMember> {
    return this.#heard;
  }

  /** The send time of the latest report that the store has confirmed. */
  get answeredAtMs(): number {
    return this.#answeredAtMs;
  }

  /** Returns how long the store has confirmed nothing, not counting the idle delay, during which no report was sent. */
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

  /** When the last change was submitted. */
  get changedAtMs(): number {
    return this.#changedAtMs;
  }

  /** Starts watching the store. Returns a function that stops it. */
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

  /** Makes this member's report available to its own decisions at once, whether or not it is published. */
  noteOwn(report: MemberReport, now: number): void {
    this.#heard.set(report.id, { report, heardAtMs: now });
    this.#ports.facts.noteReport(report, now);
  }

  /** Publishes the report at every heartbeat, and immediately if a field that affects other members' decisions has changed. `restMs` announces by how much idle mode delays the next heartbeat. */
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
        // Use the send time, so that a delayed response does not make the other members appear unresponsive for longer than they were.
        this.#answeredAtMs = Math.max(this.#answeredAtMs, now);
        // Missing members are now known to have been missing for longer, which may change the decision.
        if (report.sight) this.#ports.onNews();
      },
      () => undefined,
    );
  }

  /** Submits a state change by compare-and-swap. Does nothing while another change is in flight or just after the store has failed; `decide` will return the change again. */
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
   * Rewrites the unchanged state by compare-and-swap, so that no change that was sent earlier can still take effect.
   *
   * A change whose response was lost, possibly one from a previous agent process, could otherwise be applied later. This must be ruled out before `synchronous_standby_names` is set from the state that the store appears to have.
   */
  async settle(): Promise<void> {
    await this.#swap(async ({ revision, state }) => {
      this.#hearState((await this.#ports.store.change(revision, state)).now);
      this.#isUnsettled = false;
    });
  }

  /** Runs one change at a time, and pauses briefly after a failure. */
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

/** Summarizes the fields that affect other members' decisions. A change in these is published at once, and any other change with the next heartbeat. */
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
