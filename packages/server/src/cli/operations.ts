// Maps the flags and arguments of each command that changes a running cluster to its API request and its messages.

import { APPLY_DELAY_MS_MAX, formatDuration, parseDuration, UnderstudyError } from '@understudy/core/cluster';
import type { Operation } from './operate.ts';


/** For operations that clone servers or restart them one at a time. */
const LONG_MS = 3_600_000;

export function switchover({ to }: { readonly to?: string }): Operation {
  return {
    command: 'switchover',
    body: { to },
    doing: `Switching over to ${to ?? 'the best replica'}`,
    question: `${to ?? 'The best replica'} will become the primary. Clients wait for a moment. Continue?`,
    plan: { kind: 'switchover', member: to },
  };
}

export function failover({ to, acceptDataLoss = false }: { readonly to?: string; readonly acceptDataLoss?: boolean }): Operation {
  return {
    command: 'failover',
    body: { to, acceptDataLoss },
    doing: 'Failing over',
    question: acceptDataLoss
      ? 'A replica will be promoted. Acknowledged writes may be permanently lost. Continue?'
      : 'A replica will be promoted, even if the primary does not respond. Continue?',
    plan: { kind: 'failover', acceptDataLoss: String(acceptDataLoss), member: to },
  };
}

export function restart({ member, all }: { readonly member?: string; readonly all?: boolean }): Operation {
  const which = member ?? (all ? 'every server, one at a time' : 'the servers whose settings need it');
  return {
    command: 'restart',
    body: { member, all },
    doing: `Restarting ${which}`,
    timeoutMs: LONG_MS,
    question: `PostgreSQL will restart: ${which}. Reads go to other servers, and clients wait for a moment while the primary changes. Continue?`,
    plan: { kind: 'restart', member, all: all ? 'true' : undefined },
  };
}

export function upgrade(): Operation {
  return {
    command: 'upgrade',
    doing: 'Restarting the servers to use the installed minor version',
    timeoutMs: LONG_MS,
    question: 'Servers that do not run the installed version will restart. Clients wait for a moment while the primary changes. Continue?',
    plan: { kind: 'upgrade' },
  };
}

export function move({ from, to }: { readonly from: string; readonly to: string }): Operation {
  return {
    command: 'move',
    body: { from, to },
    doing: `Waiting for ${to} to replace ${from}`,
    timeoutMs: LONG_MS,
    question: `${to} will replace ${from}. Then ${from} and its data are removed. Continue?`,
    plan: { kind: 'move', member: from, to },
  };
}

export function release(): Operation {
  return {
    command: 'release',
    doing: 'Releasing the servers',
    timeoutMs: 300_000,
    question:
      'PostgreSQL will run without Understudy, and without automatic failover. In a cluster on one machine, the replicas are deleted. Continue?',
    plan: { kind: 'release' },
  };
}

export function promote({
  acceptDataLoss = false,
  split = false,
}: {
  readonly acceptDataLoss?: boolean;
  readonly split?: boolean;
}): Operation {
  return {
    command: 'promote',
    body: { acceptDataLoss, split },
    doing: 'Promoting the standby cluster',
    question: split
      ? 'Two clusters will take writes, and each will have writes that the other lacks. Continue?'
      : acceptDataLoss
        ? 'The last writes of the source may be lost. Have you made sure that the source takes no more writes?'
        : 'This cluster will take writes. Its source must no longer take any. Continue?',
    plan: { kind: 'promote', acceptDataLoss: String(acceptDataLoss), split: String(split) },
  };
}

export function pause(): Operation {
  return { command: 'pause', doing: 'Pausing', timeoutMs: 30_000, question: null, plan: { kind: 'pause' } };
}

export function resume(): Operation {
  return { command: 'resume', doing: 'Resuming', timeoutMs: 30_000, question: null, plan: { kind: 'resume' } };
}

/** Throws `bad-option` for an invalid --delay. */
export function addReplica({ delay, follows }: { readonly delay?: string; readonly follows?: string }): Operation {
  const applyDelayMs = delay === undefined ? undefined : delayOf(delay);
  return {
    command: 'replica add',
    path: '/replicas',
    body: { applyDelayMs, follows },
    doing: `Adding a replica: copying ${follows ?? 'the primary'}`,
    timeoutMs: LONG_MS,
    question: null,
    plan: { kind: 'add-replica', applyDelayMs: applyDelayMs?.toString(), follows },
  };
}

function delayOf(text: string): number {
  const ms = parseDuration(text);
  if (ms !== null && ms > 0 && ms <= APPLY_DELAY_MS_MAX) return ms;
  const why = `must be a time such as 30min or 1h, at most ${formatDuration(APPLY_DELAY_MS_MAX)}`;
  throw new UnderstudyError('bad-option', { option: '--delay', why, command: 'replica add' });
}

export function removeReplica({ id }: { readonly id: string }): Operation {
  return {
    command: 'replica remove',
    method: 'DELETE',
    path: `/replicas/${encodeURIComponent(id)}`,
    doing: `Removing ${id}`,
    question: `${id} and its data will be removed. Continue?`,
    plan: { kind: 'remove-replica', member: id },
  };
}
