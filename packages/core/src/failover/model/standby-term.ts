// Begins a term of a standby cluster, which needs no election because it takes no writes.

import {
  type ClusterState,
  type ElectionTrigger,
  MAX_TERM_RECORDS,
  type MemberId,
  type QuorumRule,
  type TermRecord,
} from '../../cluster/index.ts';
import { getHighestTerm } from './view-queries.ts';

/** Returns the cluster state with a new term, in which the member `primary` is the standby leader. */
export function buildStateWithNewStandbyLeader(
  state: ClusterState,
  primary: MemberId,
  trigger: ElectionTrigger,
  reason: string,
  wallMs: number,
): ClusterState {
  const timeline = Math.max(1, state.rule?.timeline ?? 1);
  const rule: QuorumRule = {
    term: getHighestTerm(state) + 1,
    primary,
    cohort: [],
    acks: 0,
    timeline,
    established: true,
    before: [],
  };
  const record: TermRecord = {
    term: rule.term,
    primary,
    timeline,
    trigger,
    reason,
    detectMs: null,
    raisedAtMs: wallMs,
    electedAtMs: wallMs,
    promotedAtMs: null,
    establishedAtMs: null,
    lostBytes: 0,
  };
  return { ...state, rule, history: [...state.history, record].slice(-MAX_TERM_RECORDS) };
}
