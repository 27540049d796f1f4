import type { MemberId, MemberReport, Settings } from '@understudy/core/cluster';
import { LagClock, type Topology, topologyOf } from '@understudy/core/routing';
import type { StatusDocument } from '../api/types.ts';
import type { CurrentStore } from '../store/current.ts';
import { sampleLag } from './standby-status.ts';
import { statusDocument, unreachableMs } from './status.ts';
import type { AgedReport, StatusInputs } from './status-inputs.ts';

const monotonicMs = (): number => performance.now();

/** What this process knows of the cluster: the state, the newest report of each member with the moment when it came, and what follows from both. */
export class Hearing {
  readonly #store: CurrentStore;
  readonly #unreachableMs: number;
  readonly #lag = new LagClock();
  readonly #heard = new Map<MemberId, { readonly report: MemberReport; readonly atMs: number; readonly agentEnded: boolean }>();

  constructor(store: CurrentStore, settings: Settings) {
    this.#store = store;
    this.#unreachableMs = unreachableMs(settings);
  }

  note(report: MemberReport): void {
    const atMs = monotonicMs();
    this.#heard.set(report.id, { report, atMs, agentEnded: false });
    sampleLag(this.#lag, this.#store.current.state.rule, report, atMs);
  }

  /** The member's agent has ended: what it said is the last that is known, and nobody stands for it any more. */
  noteEnd(id: MemberId): void {
    const heard = this.#heard.get(id);
    if (heard) this.#heard.set(id, { ...heard, agentEnded: true });
  }

  forget(id: MemberId): void {
    this.#heard.delete(id);
  }

  reports(): ReadonlyMap<MemberId, MemberReport> {
    return new Map([...this.#heard].map(([id, { report }]) => [id, report]));
  }

  /** Of those who said something lately, and whose agents have not ended since. */
  recent(): ReadonlyMap<MemberId, MemberReport> {
    const sinceMs = monotonicMs() - this.#unreachableMs;
    const recent = [...this.#heard].filter(([, { report, atMs, agentEnded }]) => !agentEnded && atMs + (report.restMs ?? 0) >= sinceMs);
    return new Map(recent.map(([id, { report }]) => [id, report]));
  }

  /** Status only says that a switchover drains, not until when: routers count that by themselves. */
  topology(): Topology {
    const { state } = this.#store.current;
    return topologyOf(state, this.reports(), state.intent ? { intentId: state.intent.id, untilMs: 0 } : null);
  }

  /** `own`: what only this process can tell. */
  status(
    own: Pick<StatusInputs, 'agentPids' | 'router' | 'isRouterDown' | 'endpoints' | 'dataDirectory' | 'archive' | 'hearing'>,
  ): StatusDocument {
    const nowMs = monotonicMs();
    return statusDocument({
      ...own,
      state: this.#store.current.state,
      topology: this.topology(),
      reports: this.#aged(nowMs),
      lag: this.#lag,
      nowMs,
      unreachableMs: this.#unreachableMs,
      supervisorPid: process.pid,
    });
  }

  #aged(nowMs: number): ReadonlyMap<MemberId, AgedReport> {
    return new Map([...this.#heard].map(([id, { report, atMs, agentEnded }]) => [id, { report, ageMs: nowMs - atMs, agentEnded }]));
  }
}
