// The transitions of a major upgrade, whose steps cluster/major-upgrade.ts describes. Each function returns the next
// cluster state, or the same object if nothing changes. See docs/operating/major-upgrade.md.

import {
  type ClusterState,
  type FailoverConfig,
  hasElectionQuorum,
  type MajorUpgrade,
  type MemberId,
  UnderstudyError,
  type UpgradeOptions,
  type UpgradeStep,
} from '../../cluster/index.ts';
import type { LiveMemberReports } from '../model/view.ts';
import { canBecomePrimary, getHighestTerm } from '../model/view-queries.ts';
import { chooseInitialSyncQuorum } from '../replication/cohort.ts';
import { beginNewCopy, describeNewCopy, findReplacedSource } from './new-copy.ts';
import { beginTermWithReplacedData } from './restore.ts';

/** Each write of the cluster state carries the warnings and the failure. */
const [MAX_WARNINGS, MAX_TEXT_LENGTH] = [20, 6000];
/** The new version starts again if a rollback has not replaced it within this time, plus two leases. */
export const ROLLBACK_TIMEOUT_MS = 60_000;

export type MajorUpgradeRequest =
  | ({ readonly kind: 'major-upgrade' } & UpgradeOptions)
  | { readonly kind: 'confirm-upgrade' }
  | { readonly kind: 'rollback-upgrade' };

/** The state of a cluster that has begun an upgrade. The record stays after the last step. */
export type UpgradingState = ClusterState & { readonly upgrade: MajorUpgrade };

export const hasUpgrade = (state: ClusterState): state is UpgradingState => state.upgrade !== undefined;

function refuse(why: string): never {
  throw new UnderstudyError('upgrade-refused', { why });
}

const shorten = (text: string): string => (text.length > MAX_TEXT_LENGTH ? `${text.slice(0, MAX_TEXT_LENGTH)}…` : text);

/** True while the upgrade can still be cancelled without any loss. */
export const isCancellable = (step: UpgradeStep | undefined): boolean =>
  step === 'check' || step === 'drain' || step === 'convert';

/** Returns the members that have yet to complete the current step. */
export const listPendingMembers = ({ members, upgrade }: ClusterState): readonly MemberId[] =>
  Object.keys(members).filter(id => upgrade?.done.includes(id) === false);

/** Returns the replicas that a rollback could promote. Without one, pg_upgrade must copy the primary's files. */
export const listFallbackCandidates = ({ members, rule }: ClusterState): readonly MemberId[] =>
  Object.keys(members).filter(id => id !== rule?.primary && canBecomePrimary(members[id]));

function beginStep(state: ClusterState, step: UpgradeStep, changes: Partial<MajorUpgrade> = {}): UpgradingState {
  const sequence = (state.upgrade?.sequence ?? 0) + 1;
  return {
    ...state,
    upgrade: { ...state.upgrade!, failure: undefined, rollbackCheck: undefined, ...changes, step, sequence, done: [] },
  };
}

/** Records a failure. The cluster keeps the version that it has. A final step stays, and the machines retry it. */
export function failUpgradeStep(state: UpgradingState, why: string): UpgradingState {
  const { upgrade } = state;
  const failure = { step: upgrade.step, why: shorten(why) };
  if (isCancellable(upgrade.step)) return beginStep(state, 'cancelled', { failure });
  if (upgrade.step === 'roll-back') return beginStep(state, 'upgraded', { failure });
  return upgrade.failure ? state : { ...state, upgrade: { ...upgrade, failure } };
}

/** Forgets a failure of the current step. The reason why an earlier step was given up is kept. */
export function clearUpgradeFailure(state: UpgradingState): UpgradingState {
  const { upgrade } = state;
  return upgrade.failure?.step === upgrade.step ? { ...state, upgrade: { ...upgrade, failure: undefined } } : state;
}

function findBlocker(state: ClusterState, term: number): string | null {
  if (state.paused !== null) return 'the cluster is paused';
  if (getHighestTerm(state) !== term) return 'the primary has changed';
  return state.intent || state.restarting ? 'another operation is in progress' : null;
}

/**
 * Applies an operator's request. A repeated request changes nothing. Throws `upgrade-refused`.
 *
 * @param healthProblem Why the cluster is not healthy, if it is not.
 */
export function requestUpgradeStep(
  state: ClusterState,
  reports: LiveMemberReports,
  healthProblem: string | undefined,
  request: MajorUpgradeRequest,
): ClusterState {
  const { upgrade, rule } = state;
  const step = upgrade?.step;
  const requireSettled = (): void => {
    // A standby cluster whose source was replaced cannot become healthy before its next copy.
    if (healthProblem !== undefined && !findReplacedSource(state, reports))
      refuse(`the cluster is not healthy: ${healthProblem.replace(/\.$/, '')}`);
    const pending = listPendingMembers(state);
    if (pending.length > 0) refuse(`the previous step is not complete on ${pending.join(', ')}`);
  };
  if (request.kind === 'major-upgrade') {
    const { to, provider, binDir, isDryRun = false } = request;
    if (upgrade && (isCancellable(step) || step === 'upgraded' || step === 'roll-back'))
      return upgrade.to === to && upgrade.isDryRun === isDryRun && step !== 'roll-back'
        ? state
        : refuse(`the upgrade to PostgreSQL ${upgrade.to} needs --confirm or --rollback first`);
    requireSettled();
    if (state.standby) return requestNewCopy(state, reports, request);
    if (rule === null) refuse('there is no primary');
    const version = reports.get(rule.primary)?.serverVersion ?? refuse('there is no primary');
    const from = Math.floor(version / 10_000);
    if (to <= from) refuse(`the cluster already runs PostgreSQL ${from}`);
    const blocker = findBlocker(state, rule.term);
    if (blocker !== null) refuse(blocker);
    // Routers accept the tokens of both systems of the previous upgrade, and a dry run must not end that.
    const systems = isDryRun && upgrade?.newSystemId ? {} : { oldSystemId: state.systemId!, newSystemId: undefined };
    const origin = { from, fromTerm: rule.term, sourceSystemId: undefined, ...systems };
    return beginStep(state, 'check', { ...origin, to, provider, binDir, isDryRun, fallbacks: [], warnings: [] });
  }
  const isConfirm = request.kind === 'confirm-upgrade';
  if (isConfirm && upgrade?.sourceSystemId)
    refuse('a new copy needs no confirmation. Delete members/<id>/data.before-copy-* yourself');
  if (isConfirm ? step === 'confirmed' : step === 'roll-back' || step === 'rolled-back') return state;
  if (!isConfirm && isCancellable(step)) return beginStep(state, 'cancelled');
  if (upgrade?.step !== 'upgraded' || rule === null) refuse('no upgrade is waiting for a decision');
  if (isConfirm) {
    // The old data is the only second copy until the replicas are back.
    requireSettled();
    return beginStep(state, 'confirmed');
  }
  if (!upgrade.fallbacks.some(id => state.members[id]))
    refuse('the old data was removed with the members that kept it');
  return beginStep(state, 'roll-back', { declined: [] });
}

function requestNewCopy(state: ClusterState, reports: LiveMemberReports, options: UpgradeOptions): ClusterState {
  const { to, provider, binDir, isDryRun = false } = options;
  const source =
    findReplacedSource(state, reports) ??
    refuse(
      'this is a standby cluster, and no upgraded or replaced primary of its source answers. Upgrade the source first',
    );
  if (source.major !== to) refuse(`the source runs PostgreSQL ${source.major}`);
  const { primary, term } = state.rule!;
  const { serverVersion, installedVersion } = reports.get(primary)!;
  const version = serverVersion ?? installedVersion;
  // A leader whose previous copy was cut short runs no server.
  const from = version ? Math.floor(version / 10_000) : getRecordedMajor(state);
  const systems = { oldSystemId: state.systemId!, newSystemId: undefined, sourceSystemId: source.systemId };
  const choices = { to, provider, binDir, isDryRun };
  return beginStep(state, 'check', { from, fromTerm: term, ...systems, ...choices, fallbacks: [], warnings: [] });
}

function getRecordedMajor({ upgrade }: ClusterState): number {
  if (!upgrade) refuse('the standby leader is not running');
  return upgrade.step === 'confirmed' ? upgrade.to : upgrade.from;
}

/** Ends a standby cluster's `drain`, which has no writes to wait for. */
export function commitNewCopy(state: UpgradingState, atMs: number): UpgradingState {
  const { fromTerm, sourceSystemId } = state.upgrade;
  const blocker = findBlocker(state, fromTerm);
  if (blocker !== null) return failUpgradeStep(state, blocker);
  return beginStep(beginNewCopy(state, sourceSystemId!, atMs), 'confirmed');
}

/** Records that these members have completed the step, and begins the next step if that is due. */
export function completeUpgradeStep(
  state: UpgradingState,
  ids: readonly MemberId[],
  newWarnings: readonly string[] = [],
): UpgradingState {
  const { upgrade } = state;
  if (ids.every(id => upgrade.done.includes(id))) return state;
  const warnings = [...new Set([...upgrade.warnings, ...newWarnings.map(shorten)])];
  if (warnings.length > MAX_WARNINGS) warnings.splice(MAX_WARNINGS, Infinity, 'Further warnings are left out.');
  const next = { ...state, upgrade: { ...upgrade, warnings, done: [...new Set([...upgrade.done, ...ids])] } };
  if (!isCancellable(upgrade.step)) return listPendingMembers(next).length > 0 ? next : clearUpgradeFailure(next);
  const blocker = findBlocker(state, upgrade.fromTerm);
  if (blocker !== null) return failUpgradeStep(state, blocker);
  if (upgrade.step === 'drain') return beginStep(next, 'convert');
  return listPendingMembers(next).length > 0 ? next : beginStep(next, upgrade.isDryRun ? 'cancelled' : 'drain');
}

/**
 * Gives up a step that cannot end. Every machine calls this regularly, so the replicas cancel the upgrade of a lost
 * primary, and then replace it.
 *
 * @param silent The members that have not reported for `replicaTimeoutMs`.
 * @param stepMs How long this machine has seen the current step.
 */
export function superviseUpgrade(
  state: UpgradingState,
  silent: readonly MemberId[],
  stepMs: number,
  { leaseMs }: Pick<FailoverConfig, 'leaseMs'>,
): UpgradingState {
  const { step, fromTerm } = state.upgrade;
  if (step === 'roll-back' && stepMs > ROLLBACK_TIMEOUT_MS + 2 * leaseMs)
    return failUpgradeStep(state, `it timed out waiting for ${listPendingMembers(state).join(', ') || 'the old data'}`);
  if (!isCancellable(step)) return state;
  const lost = silent.find(id => step === 'check' || id === state.rule?.primary);
  const why = lost === undefined ? findBlocker(state, fromTerm) : `${lost} stopped responding`;
  return why === null ? state : failUpgradeStep(state, why);
}

/** The timeline is above every earlier one, so that routers can order the WAL positions of both versions. */
function switchSystem(
  state: UpgradingState,
  member: MemberId,
  systemId: string,
  trigger: 'upgrade' | 'rollback',
  atMs: number,
) {
  const { from, to } = state.upgrade;
  const cause =
    trigger === 'upgrade'
      ? `the cluster was upgraded to PostgreSQL ${to}`
      : `the cluster went back to PostgreSQL ${from}`;
  return {
    ...beginTermWithReplacedData(state, { member, timeline: state.rule!.timeline + 1, atMs }, trigger, cause),
    systemId,
    restoredTimeline: undefined,
    ...(state.archive && { archive: { ...state.archive, systemSinceMs: atMs } }),
  };
}

/** Ends `convert`: the primary leads a new term with its converted data. */
export function commitUpgrade(
  state: UpgradingState,
  converted: { readonly newSystemId: string; readonly fallbacks: readonly MemberId[] },
  atMs: number,
): UpgradingState {
  const { fromTerm } = state.upgrade;
  const blocker = findBlocker(state, fromTerm);
  if (blocker !== null) return failUpgradeStep(state, blocker);
  const next = switchSystem(state, state.rule!.primary, converted.newSystemId, 'upgrade', atMs);
  // The check has shown that the new programs sort every index alike.
  return beginStep({ ...next, collations: undefined }, 'upgraded', converted);
}

/**
 * Ends `roll-back` by electing `member` with its old data, once the new version can acknowledge no more commits. As in
 * a failover that accepts data loss, a lost primary without synchronous standbys is stopped only by its lease.
 */
export function commitRollback(
  state: UpgradingState,
  member: MemberId,
  hasLeaseExpired: boolean,
  atMs: number,
): UpgradingState {
  const { done, oldSystemId } = state.upgrade;
  const rule = state.rule!;
  if (!hasElectionQuorum(rule, new Set(done)) && !(rule.acks === 0 && hasLeaseExpired)) return state;
  const next = switchSystem(state, member, oldSystemId, 'rollback', atMs);
  return beginStep({ ...next, rule: { ...next.rule!, established: false } }, 'rolled-back');
}

/** Records that these members cannot go back to their old data. The rollback fails if no other member can. */
export function declineRollback(state: UpgradingState, ids: readonly MemberId[], why: string): UpgradingState {
  const { fallbacks, declined = [] } = state.upgrade;
  const next = { ...state, upgrade: { ...state.upgrade, declined: [...declined, ...ids] } };
  const isHopeless = fallbacks.every(id => next.upgrade.declined.includes(id) || !state.members[id]);
  return isHopeless ? failUpgradeStep(state, why) : next;
}

/** Returns what an allowed request does, as sentences. */
export function describeUpgradeRequest(state: ClusterState, request: MajorUpgradeRequest): readonly string[] {
  const { upgrade, members, rule, archive } = state;
  if (request.kind !== 'major-upgrade') {
    const { from, to } = upgrade!;
    if (request.kind === 'confirm-upgrade')
      return [`The data of PostgreSQL ${from} is deleted. A rollback is then no longer possible.`];
    return [
      `The cluster goes back to PostgreSQL ${from}, with its data from the moment of the upgrade.`,
      `EVERYTHING COMMITTED ON POSTGRESQL ${to} IS LOST. Each member keeps that data in its directory.`,
    ];
  }
  if (state.standby) return describeNewCopy(request.to);
  const waitsForCopy = rule !== null && chooseInitialSyncQuorum(state, rule.primary).acks > 0;
  return [
    `Each machine checks its programs and extensions of PostgreSQL ${request.to}.`,
    'The roles and the schema are restored into a scratch server, and compared with the original.',
    'The routers let open transactions end and make new statements wait, each for at most proxy.holdTimeoutMs.',
    `The primary stops, and pg_upgrade ${listFallbackCandidates(state).length > 0 ? 'links' : 'copies'} its files.`,
    waitsForCopy
      ? 'The primary starts. With whenAlone: block, ALL CLIENTS WAIT UNTIL THE REPLICAS HAVE COPIED ITS DATA. For a short pause, first run `understudy config set whenAlone continue`.'
      : 'The primary starts, and the waiting statements continue.',
    ...(Object.keys(members).length > 1 && !waitsForCopy
      ? ['The replicas are copied again. Until the first one is ready, commits are on one server only.']
      : []),
    ...(archive?.to ? ['The archive continues. Later moments can be restored from its next backup on.'] : []),
    'The old data is kept until `understudy cluster upgrade --confirm`.',
  ];
}
