// Renders the status document as text for `understudy status`.

import { type ArchiveStatus, roundUpToSecond } from '@understudy/core/archive';
import {
  describePrimaryTenure,
  EXIT_CODES,
  type ExitCode,
  formatBytes,
  formatCommitQuorum,
  formatCopyProgress,
  formatDuration,
  formatMeasuredDuration,
  pluralize,
} from '@understudy/core/cluster';
import { PAUSED_LAG_MS } from '@understudy/core/failover';
import type { MemberStatus, ResourceWarning, StatusDocument } from '../../api/types.ts';
import type { Colors } from '../context/terminal.ts';
import { toLocalIsoTime } from './event-view.ts';
import { renderReads } from './reads-view.ts';
import { formatTable, type TableColumn, wrapText } from './table.ts';
import { renderPins, renderWaitingTenants } from './tenants-view.ts';

export interface StatusViewOptions {
  readonly columns: number;
  readonly colors: Colors;
  /** Conditions that need an operator's attention. */
  readonly warnings?: readonly ResourceWarning[];
  /** The value of Date.getTimezoneOffset(), so that times agree with those of `understudy events`. Default: UTC. */
  readonly zoneOffsetMinutes?: number;
}

/** Returns the exit code of `status` for the cluster's overall health (the `verdict` field). */
export function exitCodeForHealth(verdict: StatusDocument['verdict']): ExitCode {
  return { healthy: EXIT_CODES.ok, degraded: EXIT_CODES.degraded, 'no-primary': EXIT_CODES.noPrimary }[verdict];
}

/** Renders the cluster's health, the replication tree and the connection details. The text ends with a line break. */
export function renderStatus(
  status: StatusDocument,
  { columns, colors, warnings = [], zoneOffsetMinutes = 0 }: StatusViewOptions,
): string {
  const members = formatTable(buildTree(status), memberColumns(status, colors), columns);
  const [titles = '', ...rows] = members;
  const withLabel = (
    label: string,
    { member, message }: { readonly member: string | null; readonly message: string },
  ): readonly string[] =>
    wrapText(member === null ? message : `${member}: ${message}`, columns - label.length).map(
      (line, i) => `${i === 0 ? label : ' '.repeat(label.length)}${line}`,
    );
  const lines = [
    ...healthLines(status, { columns, colors }),
    ...(status.primarySince
      ? wrapText(
          describePrimaryTenure(status.primarySince, atMs => formatZonedTime(atMs, zoneOffsetMinutes)),
          columns,
        )
      : []),
    ...pendingRestartLines(status, columns).map(line => colors.yellow(line)),
    ...mixedVersionLines(status, columns).map(line => colors.yellow(line)),
    // Several members can raise the same alarm about the whole cluster.
    ...[...new Set(status.alarms.map(({ code, message }) => `${message} Runbook: docs/runbook.md#${code}`))]
      .flatMap(message => withLabel('  alarm ', { member: null, message }))
      .map(line => colors.red(line)),
    ...[...status.members.flatMap(replayWarnings), ...logicalSlotWarnings(status), ...warnings]
      .flatMap(warning => withLabel('  warning ', warning))
      .map(line => colors.yellow(line)),
    '',
    colors.dim(titles),
    ...rows,
    '',
    ...(status.limit ? [...wrapText(status.limit.message, columns).map(line => colors.yellow(line)), ''] : []),
    ...(status.members.length > 1 ? renderReads(status.reads, columns, colors) : []),
    ...renderWaitingTenants(status.router.traffic?.tenants ?? [], columns),
    ...renderPins(status.router.traffic?.sessions, columns),
    ...durabilityAndTrafficLines(status, columns),
    ...endpointAndStorageRows(status).map(([name, location]) => `${colors.dim(name.padEnd(10))}${location}`),
  ];
  return `${lines.join('\n')}\n`;
}

/** Formats a time as `2026-12-17 15:04:05 UTC` or `2026-12-17 16:04:05 +01:00`. */
export function formatZonedTime(atMs: number, zoneOffsetMinutes: number): string {
  const offset = new Date(Math.abs(zoneOffsetMinutes) * 60_000).toISOString().slice(11, 16);
  const zone = zoneOffsetMinutes === 0 ? 'UTC' : `${zoneOffsetMinutes < 0 ? '+' : '-'}${offset}`;
  return `${toLocalIsoTime(atMs, zoneOffsetMinutes).slice(0, 19).replace('T', ' ')} ${zone}`;
}

function healthLines(status: StatusDocument, { columns, colors }: StatusViewOptions): readonly string[] {
  const healthLabel = status.verdict === 'no-primary' ? 'NO PRIMARY' : status.verdict.toUpperCase();
  const colorize = { healthy: colors.green, degraded: colors.yellow, 'no-primary': colors.red }[status.verdict];
  const summary = status.summary.replace(/^No primary: /, 'because ');
  const [first = '', ...otherLines] = wrapText(`${status.cluster} ${healthLabel} ${summary}`, columns);
  return [first.replace(healthLabel, colors.bold(colorize(healthLabel))), ...otherLines];
}

function replayWarnings({ id, replayBlocker }: MemberStatus): readonly { member: string; message: string }[] {
  if (replayBlocker === undefined) return [];
  const { pid, isCertain, role, ageMs, statement } = replayBlocker;
  const session = `process ${pid} of role ${JSON.stringify(role)}, in a transaction for ${formatMeasuredDuration(ageMs)}`;
  const text = statement ? `: ${statement.slice(0, 200)}` : '.';
  return [{ member: id, message: `Replay waits for ${isCertain ? '' : 'a reader, probably '}${session}${text}` }];
}

/** Names the logical slots that a change of the primary would lose. */
function logicalSlotWarnings({ logicalSlots = [] }: StatusDocument): readonly { member: null; message: string }[] {
  return logicalSlots
    .filter(slot => !slot.survivesFailover)
    .map(({ name, lostInFailoverTo, lostInSwitchoverTo, failoverProblem }) => {
      const switchover =
        lostInSwitchoverTo.length === 0
          ? 'A switchover keeps it.'
          : `A switchover to ${lostInSwitchoverTo.join(' or ')} would lose it too.`;
      const failover = `A failover to ${lostInFailoverTo.join(' or ')} would lose the logical slot ${name}.`;
      return { member: null, message: `${failover} ${failoverProblem} ${switchover}` };
    });
}

function mixedVersionLines({ versions = {} }: StatusDocument, columns: number): readonly string[] {
  const groups = Object.entries(versions).map(([version, names]) => `${version} on ${names.join(', ')}`);
  return groups.length > 1 ? wrapText(`The versions of Understudy differ: ${groups.join('; ')}.`, columns) : [];
}

/** Lists the pending changes that need `understudy cluster restart` or `understudy cluster upgrade`. */
function pendingRestartLines({ members, refusals = {} }: StatusDocument, columns: number): readonly string[] {
  const pending = members.flatMap(({ id, pendingRestart }) =>
    pendingRestart ? [`${id}: ${pendingRestart.join(', ')}`] : [],
  );
  const outdated = members.flatMap(({ id, version, installedVersion }) =>
    installedVersion ? [`${id}: ${version} is running, ${installedVersion} is installed`] : [],
  );
  const restart = refusals['restart']
    ? `Some settings need a restart (${pending.join('; ')}), which cannot begin now. ${refusals['restart']}`
    : `Some settings need \`understudy cluster restart\` (${pending.join('; ')}).`;
  const upgrade = refusals['upgrade']
    ? `Another version is installed (${outdated.join('; ')}), but the change cannot begin now. ${refusals['upgrade']}`
    : `A new version is installed. To use it, run \`understudy cluster upgrade\` (${outdated.join('; ')}).`;
  return [
    ...(pending.length > 0 ? wrapText(restart, columns) : []),
    ...(outdated.length > 0 ? wrapText(upgrade, columns) : []),
  ];
}

interface TreeRow {
  readonly member: MemberStatus;
  readonly treePrefix: string;
}

/**
 * Orders the members as a replication tree. The root is the primary, or the standby leader in a standby cluster. If
 * there is neither, the list is flat.
 */
function buildTree(status: StatusDocument): readonly TreeRow[] {
  const primary = status.members.find(member => member.id === status.primary || member.standbyLeader);
  const others = status.members.filter(member => member !== primary);
  if (!primary) return others.map(member => ({ member, treePrefix: '' }));
  return [{ member: primary, treePrefix: '' }, ...rowsBelow(primary.id, others, '')];
}

/**
 * Returns the rows for the members that stream from `parent`. After each member's row come the rows of its own
 * downstream replicas.
 */
function rowsBelow(parent: string, members: readonly MemberStatus[], indent: string): readonly TreeRow[] {
  const children = members.filter(
    member =>
      findUpstreamReplica(member, members) === parent ||
      (indent === '' && findUpstreamReplica(member, members) === null),
  );
  return children.flatMap((member, i) => {
    const [branch, childIndent] = i === children.length - 1 ? ['└─ ', '   '] : ['├─ ', '│  '];
    return [{ member, treePrefix: indent + branch }, ...rowsBelow(member.id, members, indent + childIndent)];
  });
}

/**
 * Returns the replica that the member streams from, or null if the member streams from the primary or not at all. Also
 * returns null if the reported upstreams form a cycle, which can happen because members report at different times.
 */
function findUpstreamReplica(member: MemberStatus, members: readonly MemberStatus[]): string | null {
  const upstreamId = (id: string | null | undefined): string | null =>
    members.find(candidate => candidate.id === id)?.cascade?.from ?? null;
  const visited = new Set<string>();
  for (let from = upstreamId(member.id); from !== null; from = upstreamId(from)) {
    if (from === member.id || visited.has(from)) return null;
    visited.add(from);
  }
  const from = upstreamId(member.id);
  return members.some(({ id }) => id === from) ? from : null;
}

function memberColumns(status: StatusDocument, colors: Colors): readonly TableColumn<TreeRow>[] {
  const { byMember, onReplicas = 0, onPrimary = 0 } = status.reads ?? {};
  const totalReads = onReplicas + onPrimary;
  const readShare = (id: string): string =>
    !byMember || totalReads === 0 ? '-' : `${Math.round(((byMember[id] ?? 0) / totalReads) * 100)} %`;
  const column = (
    title: string,
    align: 'left' | 'right',
    dropPriority: number,
    cell: (member: MemberStatus) => string,
  ): TableColumn<TreeRow> => ({
    title,
    align,
    dropPriority,
    cell: ({ member }) => cell(member),
  });
  return [
    {
      title: 'MEMBER',
      align: 'left',
      dropPriority: 0,
      cell: ({ member, treePrefix }) => treePrefix + member.id,
      colorize: (_, text) => colors.bold(text),
    },
    {
      ...column('ROLE', 'left', 0, member =>
        member.standbyLeader ? 'standby leader' : member.role === 'none' ? '-' : member.role,
      ),
      colorize: ({ member }, text) => (member.role === 'primary' || member.standbyLeader ? colors.cyan(text) : text),
    },
    {
      ...column('STATE', 'left', 0, stateText),
      colorize: ({ member }, text) => colors[STATE_COLORS[member.state]](text),
    },
    column('ADDRESS', 'left', 6, member => `${member.host}:${member.port}`),
    ...(status.members.some(({ zone }) => zone !== undefined)
      ? [column('ZONE', 'left', 2, member => member.zone ?? '-')]
      : []),
    column('PID', 'right', 7, member => String(member.postmasterPid ?? '-')),
    column('TL', 'right', 3, member => String(member.timeline ?? '-')),
    column('RECEIVED', 'right', 5, member => member.receiveLsn ?? '-'),
    column('REPLAYED', 'right', 4, member => member.replayLsn ?? '-'),
    column('LAG', 'right', 0, member => lagText(status, member, member.lagBytes, formatBytes)),
    column('LAG MS', 'right', 0, member => lagText(status, member, member.lagMs, ms => String(Math.round(ms)))),
    column('SYNC', 'left', 2, member => (member.inCohort ? 'yes' : member.id === status.primary ? '-' : 'no')),
    column('READS', 'right', 1, member => readShare(member.id)),
  ];
}

function lagText(
  status: StatusDocument,
  member: MemberStatus,
  value: number | null,
  format: (value: number) => string,
): string {
  return value === null || member.id === status.primary ? '-' : format(value);
}

function describeDelay({ applyDelayMs, simulatedLagMs }: MemberStatus): string {
  if (simulatedLagMs === PAUSED_LAG_MS) return ', replay paused by a test';
  if (simulatedLagMs !== undefined) return `, ${formatDuration(simulatedLagMs)} of lag set by a test`;
  return applyDelayMs === undefined ? '' : `, ${formatDuration(applyDelayMs)} delayed`;
}

function stateText(member: MemberStatus): string {
  const { state, detail, cascade } = member;
  const delay = describeDelay(member);
  const upstreamNote =
    cascade?.from != null && cascade.from !== cascade.upstream
      ? `, from ${cascade.from} instead of ${cascade.upstream}`
      : '';
  return `${stateWithDetail(state, detail)}${delay}${upstreamNote}`;
}

function stateWithDetail(state: string, detail: string | null): string {
  return detail === null || detail === state ? state : detail.startsWith(state) ? detail : `${state} (${detail})`;
}

const STATE_COLORS = {
  running: 'green',
  starting: 'yellow',
  cloning: 'yellow',
  rewinding: 'yellow',
  unknown: 'yellow',
  stopped: 'red',
  unreachable: 'red',
  failed: 'red',
} as const satisfies Record<MemberStatus['state'], keyof Colors>;

/**
 * Formats the durability settings and the router's counters as one line. If the line is too long, it
 * is wrapped only between items.
 */
function durabilityAndTrafficLines(
  { router, durability, paused, standby }: StatusDocument,
  columns: number,
): readonly string[] {
  const reads = Object.values(router.reads).reduce((sum, count) => sum + count, 0);
  const items = [
    ...(standby
      ? standbySummaryItems(standby)
      : [
          formatDurability(durability),
          durability.blocked ? 'WRITES BLOCKED' : durability.protected ? 'protected' : 'NOT PROTECTED',
        ]),
    ...(paused ? ['PAUSED'] : []),
    pluralize(router.clients, 'client'),
    pluralize(reads, 'read'),
    pluralize(router.writes, 'write'),
    `${router.held} waiting`,
  ];
  const nonBreakingText = items.map(part => part.replaceAll(' ', '\u00a0')).join(' · ');
  return wrapText(nonBreakingText, columns).map(line => line.replaceAll('\u00a0', ' '));
}

function standbySummaryItems({
  source,
  sourceSeenMs,
  lastCommitAtMs,
}: NonNullable<StatusDocument['standby']>): readonly string[] {
  return [
    `standby of ${source}`,
    sourceSeenMs === null
      ? 'source never seen'
      : `source seen ${formatDuration(Math.round(sourceSeenMs / 1000) * 1000)} ago`,
    ...(lastCommitAtMs === null ? [] : [`last commit ${new Date(lastCommitAtMs).toISOString()}`]),
  ];
}

function formatDurability(durability: StatusDocument['durability']): string {
  return durability.mode === 'async'
    ? 'asynchronous replication'
    : `commits ${durability.doubt === undefined ? 'wait' : 'should wait'} for ${formatCommitQuorum(durability)}`;
}

function endpointAndStorageRows({
  endpoints,
  dataDirectory,
  archive,
}: StatusDocument): readonly (readonly [string, string])[] {
  return [
    ['connect', endpoints.router],
    ['dashboard', endpoints.http],
    ['data', dataDirectory],
    ...(archive ? [['archive', archiveText(archive)] as const] : []),
  ];
}

function archiveText(archive: ArchiveStatus): string {
  const { to, state, why, alarm, runningBackup } = archive;
  const progress = runningBackup ? `; base backup at ${formatCopyProgress(runningBackup)}` : '';
  const failure = alarm ? '; FAILING (see the alarm)' : `; FAILING: ${why}`;
  return `${to}: ${describeRestorableRange(archive)}${describeUnusableBackups(archive)}${progress}${state === 'failing' ? failure : ''}`;
}

function describeUnusableBackups({ unusableBackups }: ArchiveStatus): string {
  const { damaged = 0, cold = 0, keyMissing = 0 } = unusableBackups ?? {};
  const counts = Object.entries({ damaged, 'in cold storage': cold, 'whose key is missing': keyMissing });
  return counts.map(([words, count]) => (count > 0 ? `; base backups ${words}: ${count}` : '')).join('');
}

function describeRestorableRange({ state, oldestAtMs, newestAtMs, backups }: ArchiveStatus): string {
  const time = (ms: number): string => formatZonedTime(ms, 0);
  if (newestAtMs === null) return 'the restorable period is not known yet';
  // The archiver lists the backups only after it has begun to archive.
  if (backups === 0) return 'looking for a base backup, or taking the first';
  if (oldestAtMs === null) return 'the newest data cannot be restored until the next base backup';
  const fromMs = roundUpToSecond(oldestAtMs);
  if (newestAtMs >= fromMs) return `restorable to any point in time from ${time(fromMs)} to ${time(newestAtMs)}`;
  return state === 'failing'
    ? 'the WAL that the base backup needs is missing'
    : `restorable from ${time(fromMs)} on (a restore waits for the latest WAL)`;
}
