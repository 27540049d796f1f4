// Collects the members' reports in a supervisor or member service, and derives the topology and the status document
// from them.

import {
  type MemberId,
  type MemberReport,
  type Settings,
  toFailoverConfig,
  type UnsavedEvent,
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
import type { StatusDocument } from '../api/types.ts';
import { recordLagSample } from './standby-status.ts';
import { buildStatusDocument, unreachableAfterMs } from './status.ts';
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
  /** When each member's agent found that its data cannot be read. */
  readonly #unreadableAtMs = new Map<MemberId, number>();
  /** The start times of each member's latest postmaster and of the one before it. */
  readonly #startTimesMs = new Map<MemberId, readonly [latest: number, previous: number | undefined]>();
  #unusedReplicasWarning: UnusedReplicasWarning | null = null;

  constructor(store: StoreWithCurrentState, settings: Settings) {
    this.#store = store;
    this.#unreachableAfterMs = unreachableAfterMs(settings);
    this.#replicaTimeoutMs = toFailoverConfig(settings.failover).replicaTimeoutMs;
  }

  recordReport(report: MemberReport): void {
    const atMs = monotonicMs();
    this.#latestReports.set(report.id, { report, atMs, hasAgentExited: false });
    const [latestStartMs] = this.#startTimesMs.get(report.id) ?? [];
    if (report.startedAtMs && report.startedAtMs !== latestStartMs)
      this.#startTimesMs.set(report.id, [report.startedAtMs, latestStartMs]);
    // The last report from before the alarm may arrive after it.
    if (atMs - (this.#unreadableAtMs.get(report.id) ?? atMs) > this.#unreachableAfterMs)
      this.#unreadableAtMs.delete(report.id);
    recordLagSample(this.#lagTracker, this.#store.current.state.rule, report, atMs);
  }

  /** Records the alarm of an agent that cannot publish reports. Ignores all other events. */
  recordEvent({ kind, member, inputs }: UnsavedEvent): void {
    if (kind === 'alarm' && member !== null && inputs['code'] === 'data-unreadable')
      this.#unreadableAtMs.set(member, monotonicMs());
  }

  /** Records that the member's agent has exited, so that its last report no longer counts as current. */
  recordAgentExit(id: MemberId): void {
    const entry = this.#latestReports.get(id);
    if (entry) this.#latestReports.set(id, { ...entry, hasAgentExited: true });
  }

  removeMember(id: MemberId): void {
    this.#latestReports.delete(id);
    this.#startTimesMs.delete(id);
    this.#unreadableAtMs.delete(id);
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

  /** Builds the status document. `local` holds the inputs that are available only in this process. */
  status(
    local: Pick<
      StatusInputs,
      'agentPids' | 'router' | 'parts' | 'endpoints' | 'dataDirectory' | 'archive' | 'storeContact' | 'operationInputs'
    >,
  ): StatusDocument {
    const nowMs = monotonicMs();
    const { state } = this.#store.current;
    const hasReplicas = Object.values(state.members).filter(({ applyDelayMs }) => applyDelayMs === 0).length > 1;
    this.#unusedReplicasWarning = hasReplicas
      ? decideUnusedReplicasWarning(this.#unusedReplicasWarning, local.router.traffic?.readRoutes.recent ?? {}, nowMs)
      : null;
    return buildStatusDocument({
      ...local,
      unreadableMembers: [...this.#unreadableAtMs.keys()],
      isPrimaryRunningHere: this.#isSilentPrimaryRunningHere(local.storeContact?.member),
      state,
      unusedReplicasWarning: this.#unusedReplicasWarning?.message,
      topology: this.topology(),
      reports: this.#reportsWithAge(nowMs),
      lagTracker: this.#lagTracker,
      nowMs,
      unreachableAfterMs: this.#unreachableAfterMs,
      replicaTimeoutMs: this.#replicaTimeoutMs,
      // This process may have recorded the first primary before it created this view.
      managedSinceMs: performance.timeOrigin,
      supervisorPid: process.pid,
    });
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
