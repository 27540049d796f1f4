// Collects the members' reports in a supervisor or member service, and derives the topology and the inputs of the
// status document from them.

import {
  type ClusterState,
  type MemberId,
  type MemberReport,
  type Settings,
  toFailoverConfig,
} from '@understudy/core/cluster';
import {
  buildTopology,
  decideUnusedReplicasWarning,
  LagTracker,
  type Topology,
  type UnusedReplicasWarning,
} from '@understudy/core/routing';
import { isPidInUse, isProcessSuspended, monotonicMs } from '@understudy/os';
import type { StoreWithCurrentState } from '@understudy/store';
import { recordLagSample } from './standby-status.ts';
import { unreachableAfterMs } from './status.ts';
import type { ReportWithAge, StatusInputs } from './status-inputs.ts';

/**
 * This process's view of the cluster: the state, and the latest report of each member with the time when it arrived.
 */
export class ClusterView {
  readonly #store: StoreWithCurrentState;
  readonly #unreachableAfterMs: number;
  readonly #replicaTimeoutMs: number;
  readonly #lagTracker = new LagTracker();
  readonly #latestReports = new Map<
    MemberId,
    { readonly report: MemberReport; readonly atMs: number; readonly hasAgentExited: boolean }
  >();
  /** The start times of each member's latest postmaster and of the one before it. */
  readonly #startTimesMs = new Map<MemberId, readonly [latest: number, previous: number | undefined]>();
  readonly #addedAtMs = new Map<MemberId, number>();
  #lastState: ClusterState;
  #primaryChangedAtMs: number | undefined;
  #unusedReplicasWarning: UnusedReplicasWarning | null = null;

  constructor(store: StoreWithCurrentState, settings: Settings) {
    this.#store = store;
    this.#lastState = store.current.state;
    this.#unreachableAfterMs = unreachableAfterMs(settings);
    this.#replicaTimeoutMs = toFailoverConfig(settings.failover).replicaTimeoutMs;
  }

  recordReport(report: MemberReport): void {
    const atMs = monotonicMs();
    this.#latestReports.set(report.id, { report, atMs, hasAgentExited: false });
    const [latestStartMs] = this.#startTimesMs.get(report.id) ?? [];
    if (report.startedAtMs && report.startedAtMs !== latestStartMs)
      this.#startTimesMs.set(report.id, [report.startedAtMs, latestStartMs]);
    recordLagSample(this.#lagTracker, this.#store.current.state.rule, report, atMs);
  }

  /** Records that the member's agent has exited, so that its last report no longer counts as current. */
  recordAgentExit(id: MemberId): void {
    const entry = this.#latestReports.get(id);
    if (entry) this.#latestReports.set(id, { ...entry, hasAgentExited: true });
  }

  removeMember(id: MemberId): void {
    this.#latestReports.delete(id);
    this.#startTimesMs.delete(id);
    this.#addedAtMs.delete(id);
  }

  reports(): ReadonlyMap<MemberId, MemberReport> {
    return new Map([...this.#latestReports].map(([id, { report }]) => [id, report]));
  }

  /**
   * Returns the latest report of each member, unless the report is so old that the member counts as unreachable, or the
   * agent has exited since sending it. An idle member reports less often, so its report stays recent for an extra
   * `idleExtensionMs`.
   */
  recentReports(): ReadonlyMap<MemberId, MemberReport> {
    const cutoffMs = monotonicMs() - this.#unreachableAfterMs;
    const recent = [...this.#latestReports].filter(
      ([, { report, atMs, hasAgentExited }]) => !hasAgentExited && atMs + (report.idleExtensionMs ?? 0) >= cutoffMs,
    );
    return new Map(recent.map(([id, { report }]) => [id, report]));
  }

  /**
   * Builds the topology for display. `state.intent` is a pending operator request, such as a switchover. Its drain
   * deadline is set to a dummy value, because only routers need the deadline and each router computes its own.
   */
  topology(): Topology {
    const { state } = this.#store.current;
    return buildTopology(state, this.reports(), state.intent ? { intentId: state.intent.id, untilMs: 0 } : null);
  }

  /** Returns the inputs of the status document. `local` holds those that are available only in this process. */
  collectStatusInputs(
    local: Pick<
      StatusInputs,
      | 'agentPids'
      | 'router'
      | 'parts'
      | 'endpoints'
      | 'dataDirectory'
      | 'archive'
      | 'storeContact'
      | 'operationInputs'
      | 'supervisorAlarms'
    >,
  ): StatusInputs {
    const nowMs = monotonicMs();
    const { state } = this.#store.current;
    for (const id of Object.keys(state.members)) if (!(id in this.#lastState.members)) this.#addedAtMs.set(id, nowMs);
    if (this.#lastState.rule && state.rule?.term !== this.#lastState.rule.term) this.#primaryChangedAtMs = nowMs;
    this.#lastState = state;
    const hasReplicas = Object.values(state.members).filter(({ applyDelayMs }) => applyDelayMs === 0).length > 1;
    this.#unusedReplicasWarning = hasReplicas
      ? decideUnusedReplicasWarning(this.#unusedReplicasWarning, local.router.traffic?.readRoutes.recent ?? {}, nowMs)
      : null;
    return {
      ...local,
      isPrimaryRunningHere: this.#isSilentPrimaryRunningHere(local.storeContact?.member),
      state,
      unusedReplicasWarning: this.#unusedReplicasWarning?.message,
      topology: this.topology(),
      reports: this.#reportsWithAge(nowMs),
      lagTracker: this.#lagTracker,
      nowMs,
      addedAtMs: this.#addedAtMs,
      primaryChangedAtMs: this.#primaryChangedAtMs,
      unreachableAfterMs: this.#unreachableAfterMs,
      replicaTimeoutMs: this.#replicaTimeoutMs,
      // This process may have recorded the first primary before it created this view.
      managedSinceMs: performance.timeOrigin,
      supervisorPid: process.pid,
    };
  }

  /** `localMember` is undefined if all members run on this machine. */
  #isSilentPrimaryRunningHere(localMember: MemberId | undefined): boolean {
    const id = this.#store.current.state.rule?.primary;
    if (id === undefined || (localMember ?? id) !== id || this.recentReports().has(id)) return false;
    const pid = this.#latestReports.get(id)?.report.postmasterPid;
    return pid != null && isPidInUse(pid) && !isProcessSuspended(pid);
  }

  #reportsWithAge(nowMs: number): ReadonlyMap<MemberId, ReportWithAge> {
    return new Map(
      [...this.#latestReports].map(([id, { report, atMs, hasAgentExited }]) => [
        id,
        { report, ageMs: nowMs - atMs, hasAgentExited, previousStartedAtMs: this.#startTimesMs.get(id)?.[1] },
      ]),
    );
  }
}
