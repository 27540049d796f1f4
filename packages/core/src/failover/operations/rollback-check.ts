// Decides whether a major upgrade can be rolled back, before any server stops. Only a machine knows its own programs
// and old data, so the question and the answers pass through the cluster state.

import { type ClusterState, hasElectionQuorum, type MemberId, type RollbackCheck } from '../../cluster/index.ts';
import type { UpgradingState } from './major-upgrade.ts';

/** Each write of the cluster state carries the problem. */
const MAX_PROBLEM_LENGTH = 2000;

/** Returns the members whose old data a rollback could promote. Empty unless an upgrade waits for a decision. */
export const listRollbackMembers = ({ upgrade, members }: ClusterState): readonly MemberId[] =>
  upgrade?.step === 'upgraded' ? upgrade.fallbacks.filter(id => members[id]) : [];

/** Forgets the old data of a member that is being removed. A later member may get the same name. */
export function withoutRollbackMember(state: ClusterState, id: MemberId): ClusterState {
  const { upgrade } = state;
  return upgrade
    ? { ...state, upgrade: { ...upgrade, fallbacks: upgrade.fallbacks.filter(each => each !== id) } }
    : state;
}

/** Asks every machine, and discards earlier answers. */
export function beginRollbackCheck(state: ClusterState): UpgradingState {
  const upgrade = state.upgrade!;
  const sequence = (upgrade.rollbackCheck?.sequence ?? 0) + 1;
  return { ...state, upgrade: { ...upgrade, rollbackCheck: { sequence, answered: [], withOldData: [] } } };
}

/** Adds one machine's answer. Returns the same object if another check has begun since. */
export function answerRollbackCheck(state: UpgradingState, answer: RollbackCheck): UpgradingState {
  const check = state.upgrade.rollbackCheck;
  if (check?.sequence !== answer.sequence) return state;
  const rollbackCheck = {
    ...check,
    answered: [...check.answered, ...answer.answered],
    withOldData: [...check.withOldData, ...answer.withOldData],
    problem: check.problem ?? answer.problem?.slice(0, MAX_PROBLEM_LENGTH),
  };
  return { ...state, upgrade: { ...state.upgrade, rollbackCheck } };
}

/**
 * Returns why the answers so far do not allow a rollback, as a clause, or null. `isFinal` is false if further answers
 * may change that.
 *
 * @param live The members that report. The others need not answer if the rollback can do without them.
 */
export function findRollbackObstacle(
  state: ClusterState,
  live: readonly MemberId[],
): { readonly why: string; readonly isFinal: boolean } | null {
  const { upgrade, members, rule } = state;
  if (upgrade?.step !== 'upgraded' || rule === null) return null;
  const { answered = [], withOldData = [], problem } = upgrade.rollbackCheck ?? {};
  if (problem !== undefined) return { why: problem, isFinal: true };
  const fallbacks = listRollbackMembers(state);
  const hasOldData = fallbacks.some(id => withOldData.includes(id));
  if (!hasOldData && fallbacks.every(id => answered.includes(id)))
    return { why: `the data of PostgreSQL ${upgrade.from} is gone`, isFinal: true };
  const silent = Object.keys(members).filter(id => !answered.includes(id));
  // This is the condition of `commitRollback`.
  const canStopCommits = rule.acks === 0 || hasElectionQuorum(rule, new Set(answered));
  if (hasOldData && canStopCommits && !silent.some(id => live.includes(id))) return null;
  return { why: `${silent.join(', ')} did not answer in time`, isFinal: false };
}
