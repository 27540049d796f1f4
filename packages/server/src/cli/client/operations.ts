// Builds a `CliOperation` for each command that changes a running cluster. A `CliOperation` holds the API request for
// the command's flags and arguments, and the messages to show to the user.

import { formatDuration, MAX_APPLY_DELAY_MS, parseDuration, UnderstudyError } from '@understudy/core/cluster';
import type { CliOperation } from './run-operation.ts';

/** Timeout for operations that clone servers or restart them one at a time. */
const LONG_TIMEOUT_MS = 3_600_000;
/** The cluster ends the wait for a new replica earlier if the copy does not get on. */
const COPY_TIMEOUT_MS = 7 * 86_400_000;

/** The optional flags and arguments of these commands. Each command defines some of them. */
interface Flags {
  readonly to?: string;
  readonly member?: string;
  readonly all?: boolean;
  readonly acceptDataLoss?: boolean;
  readonly ignoreArchive?: boolean;
  readonly split?: boolean;
  readonly allowDowngrade?: boolean;
  readonly delay?: string;
  readonly follows?: string;
}

export function buildSwitchoverOperation({ to, acceptDataLoss }: Flags): CliOperation {
  return {
    command: 'switchover',
    body: { to, acceptDataLoss },
    progressText: `Switching over to ${to ?? 'the best replica'}`,
    confirmationPrompt: `${to ?? 'The best replica'} will become the primary. Clients wait for a moment. Continue?`,
    planQuery: { kind: 'switchover', member: to, acceptDataLoss: acceptDataLoss?.toString() },
  };
}

export function buildFailoverOperation({ to, acceptDataLoss = false, ignoreArchive }: Flags): CliOperation {
  return {
    command: 'failover',
    body: { to, acceptDataLoss, ignoreArchive },
    progressText: 'Failing over',
    confirmationPrompt: acceptDataLoss
      ? 'A replica will be promoted. Acknowledged writes may be permanently lost. Continue?'
      : 'A replica will be promoted, even if the primary does not respond. Continue?',
    planQuery: {
      kind: 'failover',
      acceptDataLoss: String(acceptDataLoss),
      ignoreArchive: ignoreArchive?.toString(),
      member: to,
    },
  };
}

export function buildRestartOperation({ member, all }: Flags): CliOperation {
  const serversDescription = member ?? (all ? 'every server, one at a time' : 'the servers whose settings need it');
  return {
    command: 'cluster restart',
    body: { member, all },
    progressText: `Restarting ${serversDescription}`,
    timeoutMs: LONG_TIMEOUT_MS,
    confirmationPrompt: `PostgreSQL will restart: ${serversDescription}. Reads go to other servers, and clients wait for a moment while the primary changes. Continue?`,
    planQuery: { kind: 'restart', member, all: all ? 'true' : undefined },
  };
}

export function buildUpgradeOperation({ allowDowngrade }: Flags): CliOperation {
  return {
    command: 'cluster upgrade',
    body: { allowDowngrade },
    progressText: 'Restarting the servers to use the installed minor version',
    timeoutMs: LONG_TIMEOUT_MS,
    confirmationPrompt:
      'Servers that do not run the installed version will restart. Clients wait for a moment while the primary changes. Continue?',
    planQuery: { kind: 'upgrade', allowDowngrade: allowDowngrade?.toString() },
  };
}

export function buildMoveMemberOperation({ from, to }: { readonly from: string; readonly to: string }): CliOperation {
  return {
    command: 'machine move',
    body: { from, to },
    progressText: `Waiting for ${to} to replace ${from}`,
    timeoutMs: LONG_TIMEOUT_MS,
    confirmationPrompt: `${to} will replace ${from}. Then ${from} and its data are removed. Continue?`,
    removedMember: from,
    planQuery: { kind: 'move', member: from, to },
  };
}

/**
 * `understudy standby promote`: makes a standby cluster accept writes. With `split`, the standby cluster is promoted
 * even if the cluster that it replicates from still accepts writes.
 */
export function buildPromoteOperation({ acceptDataLoss = false, ignoreArchive, split = false }: Flags): CliOperation {
  return {
    command: 'standby promote',
    body: { acceptDataLoss, ignoreArchive, split },
    progressText: 'Promoting the standby cluster',
    confirmationPrompt: split
      ? 'Two clusters will take writes, and each will have writes that the other lacks. Continue?'
      : acceptDataLoss
        ? 'The last writes of the source may be lost. Have you made sure that the source takes no more writes?'
        : 'This cluster will take writes. Its source must no longer take any. Continue?',
    planQuery: {
      kind: 'promote',
      acceptDataLoss: String(acceptDataLoss),
      ignoreArchive: ignoreArchive?.toString(),
      split: String(split),
    },
  };
}

/** `understudy cluster pause`: suspends automatic failover and repair. */
export function buildPauseOperation(): CliOperation {
  return {
    command: 'cluster pause',
    progressText: 'Pausing',
    timeoutMs: 30_000,
    confirmationPrompt: null,
    planQuery: { kind: 'pause' },
  };
}

export function buildResumeOperation(): CliOperation {
  return {
    command: 'cluster resume',
    progressText: 'Resuming',
    timeoutMs: 30_000,
    confirmationPrompt: null,
    planQuery: { kind: 'resume' },
  };
}

/**
 * `understudy replica add`: adds a replica. For a cascading replica, `follows` is the member from which the new replica
 * streams WAL. Throws `bad-option` for an invalid --delay.
 */
export function buildAddReplicaOperation({ delay, follows }: Flags): CliOperation {
  const applyDelayMs = delay === undefined ? undefined : parseDelay(delay);
  return {
    command: 'replica add',
    path: '/replicas',
    body: { applyDelayMs, follows },
    progressText: `Adding a replica: copying ${follows ?? 'the primary'}`,
    timeoutMs: COPY_TIMEOUT_MS,
    confirmationPrompt: null,
    planQuery: { kind: 'add-replica', applyDelayMs: applyDelayMs?.toString(), follows },
  };
}

function parseDelay(text: string): number {
  const ms = parseDuration(text);
  if (ms !== null && ms > 0 && ms <= MAX_APPLY_DELAY_MS) return ms;
  const why = `must be a time such as 30min or 1h, at most ${formatDuration(MAX_APPLY_DELAY_MS)}`;
  throw new UnderstudyError('bad-option', { option: '--delay', why, command: 'replica add' });
}

export function buildRemoveReplicaOperation({ id }: { readonly id: string }): CliOperation {
  return {
    command: 'replica remove',
    method: 'DELETE',
    path: `/replicas/${encodeURIComponent(id)}`,
    progressText: `Removing ${id}`,
    confirmationPrompt: `${id} and its data will be removed. Continue?`,
    removedMember: id,
    planQuery: { kind: 'remove-replica', member: id },
  };
}

export function buildRebuildReplicaOperation({ id }: { readonly id: string }): CliOperation {
  return {
    command: 'replica rebuild',
    path: '/rebuild',
    body: { member: id },
    progressText: `Rebuilding ${id}: copying the primary`,
    timeoutMs: COPY_TIMEOUT_MS,
    confirmationPrompt: `The data of ${id} will be replaced with a copy of the primary's. Continue?`,
    planQuery: { kind: 'rebuild-replica', member: id },
  };
}
