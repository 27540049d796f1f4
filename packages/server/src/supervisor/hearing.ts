// Collects the members' reports in a supervisor or member service, and derives the topology and the status document from them.

import type { MemberId, MemberReport, Settings } from '@understudy/core/cluster';
import { LagClock, type Topology, topologyOf } from '@understudy/core/routing';
import type { StatusDocument } from '../api/types.ts';
import type { CurrentStore } from '../store/current.ts';
import { sampleLag } from './standby-status.ts';
import { statusDocument, unreachableMs } from './status.ts';
import type { AgedReport, StatusInputs } from './status-inputs.ts';

const monotonicMs = (): number => performance.now();

/** This process's view of the cluster: the state, and the latest report of each member with the time when it arrived. */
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

  /** Marks the member's last report as no longer backed by a running agent. */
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

  /** Returns the reports that are recent and whose agents have not exited since. */
  recent(): ReadonlyMap<MemberId, MemberReport> {
    const sinceMs = monotonicMs() - this.#unreachableMs;
    const recent = [...this.#heard].filter(([, { report, atMs, agentEnded }]) => !agentEnded && atMs + (report.restMs ?? 0) >= sinceMs);
    return new Map(recent.map(([id, { report }]) => [id, report]));
  }

  /** The topology shows only that a switchover is draining, not its deadline, which each router tracks itself. */
  topology(): Topology {
    const { state } = this.#store.current;
    return topologyOf(state, this.reports(), state.intent ? { intentId: state.intent.id, untilMs: 0 } : null);
  }

  /** Builds the status document. `local` holds the inputs that only this process knows. */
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
