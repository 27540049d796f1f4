// Builds the first cluster state when a running primary is adopted.

import type { ClusterState, DurabilitySettings, MemberSpec, QuorumRule } from '../cluster/index.ts';

export interface AdoptedPrimary {
  readonly name: string;
  readonly spec: MemberSpec;
  readonly durability: DurabilitySettings;
  readonly systemId: string;
  readonly timeline: number;
  /**
   * The highest term (election epoch) in which this member voted, if Understudy has managed the member before. The new
   * cluster's term must be higher.
   */
  readonly promisedTerm: number;
  /** Wall-clock time of the adoption. */
  readonly atMs: number;
}

/**
 * Returns the state of a cluster that starts from a running primary. The primary keeps its current timeline. The cohort
 * (the synchronous standbys) is empty, so commits need no acknowledgement until replicas have joined.
 *
 * @param previousState The state in the store, if any. Terms never decrease, so the new term is higher than every term
 *   in that state.
 */
export function createAdoptedState(previousState: ClusterState | null, primary: AdoptedPrimary): ClusterState {
  const { name, spec, durability, systemId, timeline, promisedTerm, atMs } = primary;
  const term = Math.max(previousState?.proposal?.term ?? 0, previousState?.rule?.term ?? 0, promisedTerm) + 1;
  const rule: QuorumRule = {
    term,
    primary: spec.id,
    cohort: [],
    acks: 0,
    timeline,
    established: true,
    before: [],
  };
  const termRecord = {
    term,
    primary: spec.id,
    timeline,
    trigger: 'bootstrap',
    reason: `The running primary was adopted as ${spec.id}.`,
    cause: 'Understudy adopted the running server',
    detectMs: null,
    raisedAtMs: atMs,
    electedAtMs: atMs,
    promotedAtMs: atMs,
    establishedAtMs: atMs,
    lostBytes: 0,
  } as const;
  return {
    schema: 1,
    name,
    systemId,
    proposal: { term, by: spec.id, trigger: 'bootstrap', atMs, noticedMs: 0 },
    rule,
    members: { [spec.id]: spec },
    intent: null,
    paused: null,
    durability,
    history: [termRecord],
  };
}
