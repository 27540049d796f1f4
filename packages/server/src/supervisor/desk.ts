// The primitives from which operations such as switchover and restart are built. An operation only changes the cluster state; the agents act on the change, and the operation waits for the result.

import { type ClusterState, type MemberId, type MemberSpec, UnderstudyError } from '@understudy/core/cluster';
import type { HeardReports } from '@understudy/core/failover';
import type { OperationResult } from '../api/facade.ts';
import type { StatusDocument } from '../api/types.ts';
import type { CurrentStore } from '../store/current.ts';
import { EtcdError } from '../store/etcd/gateway.ts';
import type { EventLog } from './event-log.ts';

/** How often a state update is attempted when it loses the compare-and-swap. */
export const CHANGE_ATTEMPTS = 20;
const POLL_MS = 20;

export interface DeskPorts {
  readonly store: CurrentStore;
  readonly events: EventLog;
  readonly status: () => StatusDocument;
  /** The latest report of each member that has reported recently. */
  readonly heard: () => HeardReports;
}

/** The context of an operation: reads the cluster state and member reports, updates the state by compare-and-swap, and waits for a condition. */
export class Desk {
  readonly #ports: DeskPorts;

  constructor(ports: DeskPorts) {
    this.#ports = ports;
  }

  get state(): ClusterState {
    return this.#ports.store.current.state;
  }

  get heard(): HeardReports {
    return this.#ports.heard();
  }

  get status(): StatusDocument {
    return this.#ports.status();
  }

  /** Applies `next` to the current state and stores the result, retrying on conflict. Does nothing if `next` returns its argument. Throws `store-unreachable`, `timed-out` after too many conflicts, and any error from `next`. */
  async change(next: (state: ClusterState) => ClusterState, reason: string): Promise<void> {
    const { store, events } = this.#ports;
    for (let attempt = 0; attempt < CHANGE_ATTEMPTS; attempt++) {
      const before = store.current;
      const after = next(before.state);
      if (after === before.state) return;
      const result = await store.change(before.revision, after).catch((error: unknown) => {
        throw error instanceof EtcdError ? new UnderstudyError('store-unreachable', { why: error.message }, { cause: error }) : error;
      });
      if (result.kind === 'conflict') continue;
      events.appendChange(before.state, after, reason);
      return;
    }
    throw new UnderstudyError('timed-out', { what: 'A change of the state', limitMs: 0 });
  }

  /** Polls until the condition holds. After `limitMs`, calls `onTimeout` and throws `timed-out`. */
  async until(condition: () => boolean, what: string, limitMs: number, onLate?: () => Promise<void>): Promise<void> {
    const end = performance.now() + limitMs;
    while (!condition()) {
      if (performance.now() > end) {
        await onLate?.();
        throw new UnderstudyError('timed-out', { what, limitMs });
      }
      // The timer is unref'd, so that a pending wait does not keep a stopped supervisor's process alive.
      await new Promise(resolve => setTimeout(resolve, POLL_MS).unref());
    }
  }

  done(message: string): OperationResult {
    return { message, member: null, term: this.state.rule?.term ?? null };
  }
}

/** Returns the member's spec. Throws `unknown-member`. */
export function requireMember({ members }: ClusterState, id: MemberId): MemberSpec {
  const spec = members[id];
  if (!spec) throw new UnderstudyError('unknown-member', { id, members: Object.keys(members).join(', ') });
  return spec;
}
