// Decides when a replica probes the other members' servers, and summarizes the results for the `sight` field of the
// replica's report. A probe is a connection attempt, which the agent makes. Probes distinguish a network partition from
// a primary that is merely slow.
//
// The `rule` in the cluster state names the current primary, and `rule.acks` is the number of replicas that must
// acknowledge each commit.

import type { FailoverConfig, MemberId, PeerReachability } from '../../cluster/index.ts';
import type { AgentView } from '../model/view.ts';
import { getMemberReport, isMemberLive, msSinceTwoWayStoreContact } from '../model/view-queries.ts';

/**
 * The outcome of one attempt to connect to another member's server. `refused` means that the machine is reachable but
 * no server listens, and `lost` that there was no response at all. `local-error` means that the attempt failed on this
 * machine and shows nothing about the peer.
 */
export type PeerProbeOutcome = 'reached' | 'refused' | 'lost' | 'local-error';

/** A summary of the successive probes of one member. */
export interface PeerProbeHistory {
  readonly lastOutcome: PeerProbeOutcome;
  /** Number of consecutive probes, up to the last one, that got no response at all. */
  readonly consecutiveLostCount: number;
}

/** A single packet can be lost, so a peer counts as unreachable only after this many consecutive lost probes. */
const LOST_PROBE_THRESHOLD = 2;

/** Returns a member's probe history after one more probe. */
export function addOutcomeToProbeHistory(
  previous: PeerProbeHistory | undefined,
  outcome: PeerProbeOutcome,
): PeerProbeHistory {
  return {
    lastOutcome: outcome,
    consecutiveLostCount: outcome === 'lost' ? (previous?.consecutiveLostCount ?? 0) + 1 : 0,
  };
}

/**
 * Summarizes the probe histories for the member's report. `silentMs` is the time since the last message from the
 * primary.
 */
export function summarizeReachability(
  silentMs: number,
  probes: ReadonlyMap<MemberId, PeerProbeHistory>,
): PeerReachability {
  const membersWhere = (matches: (history: PeerProbeHistory) => boolean): readonly MemberId[] =>
    [...probes].flatMap(([id, history]) => (matches(history) ? [id] : [])).sort();
  return {
    silentMs,
    reached: membersWhere(({ lastOutcome }) => lastOutcome === 'reached'),
    refused: membersWhere(({ lastOutcome }) => lastOutcome === 'refused'),
    lost: membersWhere(({ consecutiveLostCount }) => consecutiveLostCount >= LOST_PROBE_THRESHOLD),
  };
}

interface PeerProbeTimings {
  /** A replica probes all peers once it has received no replication message from the primary for this long. */
  readonly silenceThresholdMs: number;
  /** A replica also probes all peers once the primary's agent has written no report to the store for this long. */
  readonly reportOverdueMs: number;
  /** Interval between probes. */
  readonly intervalMs: number;
  /** Timeout of one probe. */
  readonly timeoutMs: number;
}

/**
 * Derives the probe timings from the configured timeouts, so that raising the timeouts for a slow network also relaxes
 * the probes.
 */
export function computePeerProbeTimings({ streamVetoMs, heartbeatMs, leaseMs }: FailoverConfig): PeerProbeTimings {
  return {
    silenceThresholdMs: streamVetoMs * 0.75,
    reportOverdueMs: heartbeatMs + Math.max(heartbeatMs, leaseMs - 3 * heartbeatMs) / 2,
    intervalMs: streamVetoMs / 16,
    timeoutMs: streamVetoMs / 6,
  };
}

/**
 * Returns the monotonic time at which the primary's next report becomes overdue. Returns infinity if this member is the
 * primary, or if the primary has never reported.
 */
export function getPrimaryReportOverdueAtMs({ state: { rule }, members, self, config }: AgentView): number {
  const primary = rule === null || rule.primary === self ? undefined : members[rule.primary];
  return primary === undefined
    ? Number.POSITIVE_INFINITY
    : primary.lastSeenAtMs + computePeerProbeTimings(config).reportOverdueMs;
}

/**
 * Returns the members that this member should probe now: either all others or none.
 *
 * Only replicas probe, and only if commits need acknowledgements. Probing lasts while any of these holds:
 * - Some replica receives nothing from the primary.
 * - The primary is out of contact with the store.
 * - The primary's report is overdue.
 *
 * @param silentMs Time since this replica last received a message from the primary.
 */
export function selectPeersToProbe(view: AgentView, silentMs: number, nowMs: number): readonly MemberId[] {
  const { rule, members } = view.state;
  if (
    rule === null ||
    rule.acks === 0 ||
    rule.primary === view.self ||
    getMemberReport(view, view.self)?.server.kind !== 'replica'
  )
    return [];
  const thresholdMs = computePeerProbeTimings(view.config).silenceThresholdMs;
  const reportsSilentPrimary = (id: MemberId): boolean =>
    isMemberLive(view, id, nowMs) && (getMemberReport(view, id)?.sight?.silentMs ?? 0) >= thresholdMs;
  const peers = Object.keys(members).filter(id => id !== view.self);
  if (
    silentMs >= thresholdMs ||
    msSinceTwoWayStoreContact(view, rule.primary) >= thresholdMs ||
    peers.some(reportsSilentPrimary)
  )
    return peers;
  // When the primary's report is overdue, probe for at most `leaseMs`. Reports also stop when the store is down, and
  // probing should not continue for the whole of such an outage.
  const overdueByMs = nowMs - getPrimaryReportOverdueAtMs(view);
  return overdueByMs >= 0 && overdueByMs < view.config.leaseMs ? peers : [];
}
