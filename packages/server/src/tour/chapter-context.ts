// The context for one step (a chapter) of the guided tour that `understudy demo` runs, and helpers for waiting on the
// cluster and selecting members.

import { UnderstudyError } from '@understudy/core/cluster';
import { pollUntil } from '@understudy/os';
import type { ClusterFacade } from '../api/facade.ts';
import type { MemberStatus, StatusDocument } from '../api/types.ts';

const POLL_INTERVAL_MS = 20;
const READY_TIMEOUT_MS = 60_000;

/** Gives a chapter access to the cluster, and a function for reporting its measurements. */
export interface ChapterContext {
  readonly facade: ClusterFacade;
  report(label: string, value: string): void;
}

/**
 * Polls until `probe` returns a value other than null. Throws `timed-out` after `limitMs`. The `what` argument
 * describes the awaited condition in the error message.
 */
export async function waitFor<T>(what: string, limitMs: number, probe: () => Promise<T | null> | T | null): Promise<T> {
  const result = await pollUntil(probe, { timeoutMs: limitMs, intervalMs: POLL_INTERVAL_MS });
  if (result === null) throw new UnderstudyError('timed-out', { what, limitMs });
  return result;
}

/** Waits until all members are healthy, so that an earlier fault does not distort a chapter. Throws `timed-out`. */
export function waitUntilReady(facade: ClusterFacade): Promise<StatusDocument> {
  return waitFor('The recovery of all members', READY_TIMEOUT_MS, () => {
    const status = facade.status();
    return status.ready ? status : null;
  });
}

export function requirePrimary(status: StatusDocument): MemberStatus {
  const primary = status.members.find(member => member.id === status.primary && member.state === 'running');
  if (!primary || status.verdict === 'no-primary')
    throw new UnderstudyError('no-primary', { why: status.summary.replace(/[.]$/, '') });
  return primary;
}

export function healthyReplicas(status: StatusDocument): readonly MemberStatus[] {
  return status.members.filter(
    member => member.role === 'replica' && member.state === 'running' && member.detail === null,
  );
}

/** Returns the healthy replicas. Throws `no-such-role` if there are fewer than `count`. */
export function requireReplicas(status: StatusDocument, count: 1 | 2): readonly [MemberStatus, ...MemberStatus[]] {
  const [first, ...others] = healthyReplicas(status);
  if (first === undefined || 1 + others.length < count)
    throw new UnderstudyError('no-such-role', {
      role: 'replica',
      why: `the chapter needs ${count}; ${status.summary}`,
    });
  return [first, ...others];
}
