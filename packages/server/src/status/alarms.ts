// Lists the alarms of the status document: those that the agents report, and those that only a supervisor can see.

import { type AlarmCode, type AlarmDetails, findAlarm, formatAlarm, listAlarmAdvice } from '@understudy/core/failover';
import { describeFullRouter } from '@understudy/core/routing';
import type { MemberStatus } from '../api/types.ts';
import { hasLostStoreContact, type RaisedAlarm, type StatusInputs } from './status-inputs.ts';

/** Raises an alarm, or ends it if `details` is null. */
export type AlarmSetter = (code: AlarmCode, member: string, details: AlarmDetails | null) => void;

type Raise = (code: AlarmCode, member: string, details?: AlarmDetails) => void;

const STORE_ALARMS = {
  unreachable: 'store-unheard',
  'no-quorum': 'store-unheard',
  'no-space': 'store-full',
  'rolled-back': 'store-rolled-back',
} as const;

/** Returns the alarms about etcd and the archive, for which the summary has words of its own. */
export function listStorageAlarms(inputs: StatusInputs): readonly RaisedAlarm[] {
  const { storeContact, archive, state } = inputs;
  const alarms: RaisedAlarm[] = [];
  if (storeContact && storeContact.problem !== 'unreadable' && hasLostStoreContact(inputs))
    alarms.push({ code: STORE_ALARMS[storeContact.problem], member: storeContact.member });
  if (archive?.alarm && state.rule)
    alarms.push({ code: archive.alarm, member: state.rule.primary, details: { why: archive.why } });
  return alarms;
}

export function listOtherAlarms(inputs: StatusInputs, members: readonly MemberStatus[]): readonly RaisedAlarm[] {
  const { storeContact, reports, router, state } = inputs;
  const alarms: RaisedAlarm[] = [];
  const raise: Raise = (code, member, details) => alarms.push({ code, member, details });
  const unreadableKeys = storeContact?.unreadableKeys?.map(([key, cause]) => `${key} (${cause})`).join(', ');
  if (storeContact && unreadableKeys) raise('store-unreadable', storeContact.member, { why: unreadableKeys });
  // Without etcd, a member knows nothing about the other parts.
  if (!hasLostStoreContact(inputs)) checkParts(inputs, members, raise);
  checkRouter(inputs, raise);
  for (const alarm of inputs.supervisorAlarms ?? []) {
    const member = members.find(({ id }) => id === alarm.member);
    // The advice for unreadable data depends on the member's last report being out of date.
    const applies = member && (alarm.code !== 'data-unreadable' || member.state === 'unreachable');
    // The file of `understudy up` belongs to no member.
    if (applies || alarm.member === '') alarms.push(alarm);
  }
  for (const { id, state: memberState } of members) {
    // The last report of a former primary is about a role that it no longer has.
    if (
      memberState === 'unreachable' &&
      reports.get(id)?.report.server.kind !== 'replica' &&
      id !== state.rule?.primary
    )
      continue;
    const { alarms: codes = [], alarmDetails, findings = [] } = reports.get(id)?.report ?? {};
    for (const code of codes) alarms.push({ code, member: id, details: alarmDetails?.[code] });
    for (const { code, words } of findings) alarms.push({ code, member: id, details: { why: words } });
  }
  // A replica that should serve reads and cannot is named only if no other alarm has the cause.
  for (const { id, replayPaused } of members) {
    const { applyDelayMs, readWeight, withoutReads } = state.members[id]!;
    if (applyDelayMs > 0 || readWeight === 0 || withoutReads || alarms.some(({ member }) => member === id)) continue;
    const why = replayPaused ? 'its replay is paused' : router.traffic?.unusableReplicas?.[id];
    if (why !== undefined) raise('replica-unused', id, { why });
  }
  return alarms;
}

export function listAdvice({ operationInputs }: StatusInputs, code: string, member: string): readonly string[] {
  return operationInputs ? listAlarmAdvice(code, member, operationInputs) : [];
}

/** Returns an alarm's message with its advice. `all` are the alarms that are raised at the same time. */
export function describeAlarm(
  inputs: StatusInputs,
  { code, member, details }: RaisedAlarm,
  all: readonly RaisedAlarm[],
): string {
  const row = findAlarm(code);
  const { effect: _, ...withoutEffect } = row;
  const isEffectWrong = !row.stopsWrites && all.some(other => findAlarm(other.code).stopsWrites);
  return [
    formatAlarm(isEffectWrong ? withoutEffect : row, { ...details, member }),
    ...listAdvice(inputs, code, member),
  ].join(' ');
}

/** Names the proxies, links and etcd nodes that have failed. */
function checkParts(
  { parts, router, storeContact }: StatusInputs,
  members: readonly MemberStatus[],
  raise: Raise,
): void {
  const { routers = [['', router]], lacksProxy, missingProxies = [], failedEtcdNodes = [] } = parts ?? {};
  if (lacksProxy) raise('no-proxy', storeContact?.member ?? '');
  for (const name of missingProxies) raise('proxy-missing', name);
  for (const [name, { traffic }] of routers)
    for (const [server, why] of Object.entries(traffic?.unreachableServers ?? {}))
      if (members.some(({ id, state }) => id === server && state === 'running'))
        raise('router-cut-off', server, { router: name && `The proxy ${name}`, why });
  for (const [name, { full }] of routers)
    if (full) raise('router-full', name || 'router', describeFullRouter(full, name));
  for (const [name, why] of parts?.etcdExposures ?? []) raise('etcd-insecure', name, { why });
  for (const [name, why] of failedEtcdNodes) raise('etcd-node-down', name, { why });
}

function checkRouter({ router, state, topology }: StatusInputs, raise: Raise): void {
  const { traffic, expiringCertificate: why } = router;
  // Without a primary, that is the problem to report, and the catalog's alarm would claim that writes work.
  const hasCatalogServer = state.standby || topology.primary.kind !== 'absent';
  if (state.rule && hasCatalogServer && traffic?.unreadableCatalogs) raise('catalog-unreadable', state.rule.primary);
  if (state.rule && why) raise('certificate-expires', state.rule.primary, { why });
  for (const id of traffic?.stallingReplicas ?? []) raise('reads-stall', id);
  for (const id of traffic?.exhaustedServers ?? []) raise('connections-exhausted', id);
}
