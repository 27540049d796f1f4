// The primitives from which operations such as switchover and restart are built. An operation only changes the cluster
// state; the agents act on the change, and the operation waits for the result.

import { type ClusterState, type MemberId, type MemberSpec, UnderstudyError } from '@understudy/core/cluster';
import type { LiveMemberReports } from '@understudy/core/failover';
import type { OperationResult } from '../api/facade.ts';
import type { StatusDocument } from '../api/types.ts';
import type { EventLog } from '../status/event-log.ts';
import type { StoreWithCurrentState } from '../store/cached-store.ts';
import { EtcdError } from '../store/etcd/gateway.ts';

/** The maximum number of attempts at a state update when its compare-and-swap keeps conflicting with other writers. */
export const MAX_STATE_UPDATE_ATTEMPTS = 20;
const POLL_MS = 20;

export interface OperationContextDeps {
  readonly store: StoreWithCurrentState;
  readonly events: EventLog;
  readonly status: () => StatusDocument;
  /** The latest report of each member that has reported recently. */
  readonly reports: () => LiveMemberReports;
}

/**
 * The context of an operation: reads the cluster state and member reports, updates the state by compare-and-swap, and
 * waits for a condition.
 */
export class OperationContext {
  readonly #deps: OperationContextDeps;

  constructor(deps: OperationContextDeps) {
    this.#deps = deps;
  }

  get state(): ClusterState {
    return this.#deps.store.current.state;
  }

  get reports(): LiveMemberReports {
    return this.#deps.reports();
  }

  get status(): StatusDocument {
    return this.#deps.status();
  }

  /**
   * Applies `update` to the current state and stores the result, retrying on conflict. Does nothing if `update` returns
   * its argument. Throws `timed-out` after too many conflicts, and `store-unreachable` if etcd fails. Errors from
   * `update` are passed on.
   */
  async updateState(update: (state: ClusterState) => ClusterState, reason: string): Promise<void> {
    const { store, events } = this.#deps;
    for (let attempt = 0; attempt < MAX_STATE_UPDATE_ATTEMPTS; attempt++) {
      const before = store.current;
      const after = update(before.state);
      if (after === before.state) return;
      const result = await store.compareAndSwap(before.revision, after).catch((error: unknown) => {
        throw error instanceof EtcdError
          ? new UnderstudyError('store-unreachable', { why: error.message }, { cause: error })
          : error;
      });
      if (result.kind === 'conflict') continue;
      events.appendStateChange(before.state, after, reason);
      return;
    }
    throw new UnderstudyError('timed-out', { what: 'A change of the state', limitMs: 0 });
  }

  /**
   * Polls until the condition is true. After `timeoutMs`, calls `onTimeout` and throws `timed-out`, with `description`
   * in the message.
   */
  async waitUntil(
    condition: () => boolean,
    description: string,
    timeoutMs: number,
    onTimeout?: () => Promise<void>,
  ): Promise<void> {
    const deadlineAtMs = performance.now() + timeoutMs;
    while (!condition()) {
      if (performance.now() > deadlineAtMs) {
        await onTimeout?.();
        throw new UnderstudyError('timed-out', { what: description, limitMs: timeoutMs });
      }
      // The timer is unref'd, so that a pending wait does not keep a stopped supervisor's process alive.
      await new Promise(resolve => setTimeout(resolve, POLL_MS).unref());
    }
  }

  buildResult(message: string): OperationResult {
    return { message, member: null, term: this.state.rule?.term ?? null };
  }
}

/** Returns the member's spec. Throws `unknown-member`. */
export function requireMember({ members }: ClusterState, id: MemberId): MemberSpec {
  const spec = members[id];
  if (!spec) throw new UnderstudyError('unknown-member', { id, members: Object.keys(members).join(', ') });
  return spec;
}
