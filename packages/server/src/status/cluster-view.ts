// Collects the members' reports in a supervisor or member service, and derives the topology and the status document
// from them.

import type { MemberId, MemberReport, Settings } from '@understudy/core/cluster';
import { buildTopology, LagTracker, type Topology } from '@understudy/core/routing';
import type { StatusDocument } from '../api/types.ts';
import type { CachedStore } from '../store/cached-store.ts';
import { sampleLag } from './standby-status.ts';
import { buildStatusDocument, unreachableMs } from './status.ts';
import type { AgedReport, StatusInputs } from './status-inputs.ts';

const monotonicMs = (): number => performance.now();

/**
 * This process's view of the cluster: the state, and the latest report of each member with the time when it arrived.
 */
export class ClusterView {
  readonly #store: CachedStore;
  readonly #unreachableMs: number;
  readonly #lag = new LagTracker();
  readonly #latest = new Map<
    MemberId,
    { readonly report: MemberReport; readonly atMs: number; readonly agentEnded: boolean }
  >();

  constructor(store: CachedStore, settings: Settings) {
    this.#store = store;
    this.#unreachableMs = unreachableMs(settings);
  }

  recordReport(report: MemberReport): void {
    const atMs = monotonicMs();
    this.#latest.set(report.id, { report, atMs, agentEnded: false });
    sampleLag(this.#lag, this.#store.current.state.rule, report, atMs);
  }

  /** Records that the member's agent has exited, so that its last report no longer counts as current. */
  recordAgentExit(id: MemberId): void {
    const entry = this.#latest.get(id);
    if (entry) this.#latest.set(id, { ...entry, agentEnded: true });
  }

  removeMember(id: MemberId): void {
    this.#latest.delete(id);
  }

  reports(): ReadonlyMap<MemberId, MemberReport> {
    return new Map([...this.#latest].map(([id, { report }]) => [id, report]));
  }

  /** Returns the reports that are recent and whose agents have not exited since. */
  recentReports(): ReadonlyMap<MemberId, MemberReport> {
    const sinceMs = monotonicMs() - this.#unreachableMs;
    const recent = [...this.#latest].filter(
      ([, { report, atMs, agentEnded }]) => !agentEnded && atMs + (report.restMs ?? 0) >= sinceMs,
    );
    return new Map(recent.map(([id, { report }]) => [id, report]));
  }

  /** Builds the topology for display. A pending operator request (the intent) is passed with a dummy deadline, because only the routers use the deadline of a drain, and each tracks it itself. */
  topology(): Topology {
    const { state } = this.#store.current;
    return buildTopology(state, this.reports(), state.intent ? { intentId: state.intent.id, untilMs: 0 } : null);
  }

  /** Builds the status document. `local` holds the inputs that only this process knows. */
  status(
    local: Pick<
      StatusInputs,
      'agentPids' | 'router' | 'isRouterDown' | 'endpoints' | 'dataDirectory' | 'archive' | 'storeContact'
    >,
  ): StatusDocument {
    const nowMs = monotonicMs();
    return buildStatusDocument({
      ...local,
      state: this.#store.current.state,
      topology: this.topology(),
      reports: this.#agedReports(nowMs),
      lag: this.#lag,
      nowMs,
      unreachableMs: this.#unreachableMs,
      supervisorPid: process.pid,
    });
  }

  #agedReports(nowMs: number): ReadonlyMap<MemberId, AgedReport> {
    return new Map(
      [...this.#latest].map(([id, { report, atMs, agentEnded }]) => [id, { report, ageMs: nowMs - atMs, agentEnded }]),
    );
  }
}
