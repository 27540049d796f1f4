// Writes the summary of the status document: what is wrong first, then what that means for writes, then who the primary
// is.

import {
  awaitsIndexRebuild,
  blocksWhenAlone,
  formatDuration,
  formatMeasuredDuration,
  type MemberId,
} from '@understudy/core/cluster';
import { findAlarm } from '@understudy/core/failover';
import { describeOutage } from '@understudy/core/routing';
import type { MemberStatus } from '../api/types.ts';
import { formatStandbySummary } from './standby-status.ts';
import { hasLostStoreContact, isLeadershipInDoubt, type StatusInputs, type StoreContact } from './status-inputs.ts';

/** The findings of the status that the summary reports. */
export interface SummaryFacts {
  readonly members: readonly MemberStatus[];
  readonly unhealthyMembers: readonly MemberStatus[];
  readonly areWritesBlocked: boolean;
  /** See `StatusDocument.durability.doubt`. */
  readonly protectionDoubt: string | null;
  /** See `StatusDocument.durability.exceptions`. */
  readonly exceptions: string | undefined;
}

/** Returns a sentence on the reads of a router that cannot use the primary, unless the summary has one. */
export function describeOutageReads({ router, topology }: StatusInputs): readonly string[] {
  const reads = router.traffic?.outageReads;
  return reads !== undefined && topology.primary.kind !== 'absent'
    ? [`A router cannot use the primary. ${describeOutage(reads)}`]
    : [];
}

export function formatSummary(inputs: StatusInputs, facts: SummaryFacts): string {
  const { state, storeContact } = inputs;
  return [
    ...(storeContact && hasLostStoreContact(inputs) ? [describeStoreProblem(storeContact)] : []),
    state.standby ? formatStandbySummary(inputs, state.standby, facts.members) : describeCluster(inputs, facts),
    ...facts.members.flatMap(member => describeFailure(inputs, member)),
    ...(state.paused ? ['Paused: automatic failover and repairs are off.'] : []),
  ].join(' ');
}

function describeStoreProblem({ member, problem, sinceContactMs }: StoreContact): string {
  const duration = formatDuration(Math.floor(sinceContactMs / 1000) * 1000);
  return {
    unreachable: `${member} has heard nothing from etcd for ${duration}.`,
    'no-quorum': `etcd has no quorum, and has taken no write for ${duration}.`,
    'no-space': `etcd has exceeded its space quota (NOSPACE), and has taken no write for ${duration}.`,
    'rolled-back': 'etcd was restored from an old snapshot, or has lost its data.',
    unreadable: `${member} cannot read the state of the cluster in etcd.`,
  }[problem];
}

/** Gives the member's last error, unless one of its alarms already does. */
function describeFailure({ reports }: StatusInputs, { id, failure }: MemberStatus): readonly string[] {
  const isInAlarm = Object.values(reports.get(id)?.report.alarmDetails ?? {}).some(({ why }) => why === failure);
  return failure === undefined || isInAlarm ? [] : [`Last error on ${id}: ${failure}.`];
}

function describeCluster(inputs: StatusInputs, facts: SummaryFacts): string {
  const { members, unhealthyMembers, areWritesBlocked } = facts;
  const { topology, storeContact } = inputs;
  const lastPrimary = inputs.state.rule?.primary;
  if (hasLostStoreContact(inputs) && lastPrimary !== undefined && lastPrimary !== storeContact?.member)
    return `Before that, ${lastPrimary} was the primary. Its own status says whether it still is. Without etcd there is no failover.`;
  const outageReads = inputs.router.traffic?.outageReads;
  const outage = outageReads ? describeOutage(outageReads) : 'Writes are not possible.';
  if (topology.primary.kind === 'absent') return `No primary: ${topology.primary.reason}. ${outage}`;
  const primary = topology.primary.server.id;
  if (isLeadershipInDoubt(inputs))
    return `No synchronous standby acknowledges the commits of ${primary}, so it may have been replaced as the primary.`;
  if (hasLostStoreContact(inputs))
    return `${primary} is still the primary, and commits. Without etcd there is no failover.`;
  if (topology.primary.kind === 'unconfirmed' && awaitsIndexRebuild(inputs.state, inputs.reports.get(primary)?.report))
    return `No primary: ${primary} is checking or rebuilding its indexes on text, and accepts writes after that.`;
  if (topology.primary.kind === 'unconfirmed')
    return `No primary: ${primary} is waiting for a synchronous standby to catch up, and accepts writes after that.`;
  const replicas = members.filter(member => member.role === 'replica' && member.state === 'running').length;
  const headline = `${primary} is the primary, with ${replicas === 0 ? 'no' : replicas} replica${replicas > 1 ? 's' : ''}`;
  const problems = unhealthyMembers.map(member => `${member.id} is ${describeProblem(inputs, member)}`).join('; ');
  const advance = topology.sequenceAdvance
    ? `${primary} is advancing its sequences, and a write waits for those of its database. `
    : '';
  const prefix = `${problems === '' ? '' : `${problems}. `}${advance}`;
  if (inputs.reports.get(primary)?.report.findings?.some(({ code }) => findAlarm(code).stopsWrites))
    return `${prefix}${headline}, but WRITES FAIL; see the alarm.`;
  return areWritesBlocked
    ? `${prefix}${describeBlockedWrites(inputs, primary)}`
    : `${prefix}${headline}; ${describeDurability(inputs, facts)}.`;
}

function describeProblem({ state }: StatusInputs, { id, role, detail, state: memberState }: MemberStatus): string {
  const isCatchingUp = role === 'replica' && memberState === 'running' && !state.rule?.cohort.includes(id);
  return detail ?? (isCatchingUp ? 'not a synchronous standby yet' : memberState);
}

function describeBlockedWrites({ state, replicaTimeoutMs }: StatusInputs, primary: MemberId): string {
  const outlook = state.paused
    ? 'Bring back a replica.'
    : blocksWhenAlone(state, primary)
      ? 'Bring back a replica, or run `understudy config set whenAlone continue` to go on without protection.'
      : `If none returns within ${formatMeasuredDuration(replicaTimeoutMs)}, commits continue without the missing standbys.`;
  return `WRITES ARE BLOCKED: commits on the primary ${primary} hang, because too few synchronous standbys are streaming. Reads work. ${outlook}`;
}

function describeDurability({ state }: StatusInputs, { protectionDoubt, exceptions }: SummaryFacts): string {
  if (protectionDoubt !== null) return `WRITES MAY NOT BE PROTECTED: ${protectionDoubt}`;
  const acks = state.rule?.acks ?? 0;
  if (acks > 0 && exceptions)
    return `commits wait for ${acks + 1} servers, except where synchronous_commit is lowered: ${exceptions}`;
  if (acks > 0) return `every commit is on ${acks + 1} servers before it is acknowledged`;
  if (Object.keys(state.members).length === 1)
    return 'WRITES ARE NOT PROTECTED: they are on this one server, and there is no failover';
  return state.durability.mode === 'async'
    ? 'replication is asynchronous, so a failover can lose the last commits'
    : 'WRITES ARE NOT PROTECTED: there is no synchronous standby, so losing the primary loses commits';
}
