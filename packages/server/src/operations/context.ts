// The primitives from which operations such as switchover and restart are built. An operation only changes the cluster
// state; the agents act on the change, and the operation waits for the result.

import { type ClusterState, type EventKind, type MemberId, UnderstudyError } from '@understudy/core/cluster';
import {
  checkOperation,
  type LiveMemberReports,
  type OperationInputs,
  type OperationPlan,
  type OperationRequest,
} from '@understudy/core/failover';
import type { StoreWithCurrentState } from '@understudy/store';
import { EtcdError } from '@understudy/store/etcd';
import type { OperationResult } from '../api/facade.ts';
import type { StatusDocument } from '../api/types.ts';
import type { EventLog } from '../status/event-log.ts';
import { findLastingFailure, listLastErrors } from '../status/lasting-failure.ts';

/** The maximum number of attempts at a state update when its compare-and-swap keeps conflicting with other writers. */
export const MAX_STATE_UPDATE_ATTEMPTS = 20;
const POLL_MS = 20;
/** How long a refusal waits for newer reports. */
const NEWER_REPORTS_TIMEOUT_MS = 2000;
/** A member's failure ends a wait after this long, so that one whose cause has just been removed does not. */
const LASTING_FAILURE_MS = 10_000;
const FAILURE_EVENTS: ReadonlySet<EventKind> = new Set(['action-failed', 'clone-failed', 'start-failed', 'alarm']);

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
  readonly #localInputs: () => Omit<OperationInputs, 'state' | 'reports'>;

  constructor(deps: OperationContextDeps, localInputs: () => Omit<OperationInputs, 'state' | 'reports'>) {
    this.#localInputs = localInputs;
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

  /** Returns what the operation would do in `state`. Throws the error with which it is refused. */
  check(
    request: OperationRequest,
    state: ClusterState = this.state,
    reports: LiveMemberReports = this.reports,
  ): OperationPlan {
    return checkOperation({ ...this.#localInputs(), state, reports }, request);
  }

  /**
   * Like `check`, but refuses a change of the primary only on reports that were made after the call. For example, the
   * primary's last report may not yet list a replica that has just restarted. The next report of a member may already
   * be in transit, so the one after that counts.
   */
  async checkWithCurrentReports(request: OperationRequest): Promise<OperationPlan> {
    const before = this.reports;
    const areReportsNewer = (): boolean =>
      [...this.reports].every(([id, { sequence }]) => sequence > (before.get(id)?.sequence ?? -1) + 1);
    const isDecided = (): boolean => {
      try {
        this.check(request);
        return true;
      } catch (error) {
        return !(error instanceof UnderstudyError && error.code === 'intent-refused') || areReportsNewer();
      }
    };
    await this.waitUntil(isDecided, '', NEWER_REPORTS_TIMEOUT_MS).catch(() => undefined);
    return this.check(request);
  }

  /**
   * Applies `update` to the current state and stores the result, retrying on conflict. Does nothing if `update` returns
   * its argument. Throws `state-conflict` after too many conflicts, and `store-unreachable` if etcd fails. Errors
   * from `update` are passed on.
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
    throw new UnderstudyError('state-conflict', { attempts: MAX_STATE_UPDATE_ATTEMPTS });
  }

  /**
   * Polls until the condition is true. After `timeoutMs`, calls `onTimeout` and throws `timed-out`, with `description`
   * in the message.
   */
  async waitUntil(
    condition: () => boolean | Promise<boolean>,
    description: string,
    timeoutMs: number,
    onTimeout?: () => Promise<void>,
  ): Promise<void> {
    const deadlineAtMs = performance.now() + timeoutMs;
    while (!(await condition())) {
      if (performance.now() > deadlineAtMs) {
        await onTimeout?.();
        throw this.createTimeoutError(description, timeoutMs);
      }
      // The timer is unref'd, so that a pending wait does not keep a stopped supervisor's process alive.
      await new Promise(resolve => setTimeout(resolve, POLL_MS).unref());
    }
  }

  /** Returns the error `timed-out` for a wait that ends now, with the last failure during that wait. */
  createTimeoutError(what: string, limitMs: number): UnderstudyError {
    const event = this.#deps.events
      .eventsAfter(0, Number.MAX_SAFE_INTEGER)
      .findLast(({ kind, atMs }) => FAILURE_EVENTS.has(kind) && atMs >= Date.now() - limitMs);
    const lastFailure = event ? `The last failure: ${event.message}` : listLastErrors(this.status).join(' ');
    return new UnderstudyError('timed-out', { what, limitMs, ...(lastFailure && { lastFailure }) });
  }

  /**
   * Returns a check to call throughout a wait for the member `id`, or for all members. It throws `member-failing` once
   * such a member has failed for a while in a way that needs an operator.
   */
  watchForLastingFailure(what: string, id?: MemberId): () => void {
    let sinceMs: number | null = null;
    return () => {
      const why = this.state.paused
        ? 'The cluster is paused, and starts no server until `understudy cluster resume`.'
        : findLastingFailure(this.status, id);
      sinceMs = why === null ? null : (sinceMs ?? performance.now());
      if (why !== null && performance.now() - sinceMs! > LASTING_FAILURE_MS)
        throw new UnderstudyError('member-failing', { what, why });
    };
  }

  /**
   * Returns the first step that is not `wait`, or the last one at the deadline, which is on the monotonic clock. Calls
   * `whileWaiting` after each `wait`, and passes on its errors.
   */
  async waitForStep<Step extends { readonly kind: string }>(
    nextStep: () => Step,
    deadlineAtMs: number,
    whileWaiting: () => void,
  ): Promise<Step> {
    let step = nextStep();
    const isOver = (): boolean => {
      step = nextStep();
      if (step.kind === 'wait') whileWaiting();
      return step.kind !== 'wait' || performance.now() > deadlineAtMs;
    };
    await this.waitUntil(isOver, '', Number.POSITIVE_INFINITY);
    return step;
  }

  buildResult(message: string): OperationResult {
    return { message, member: null, term: this.state.rule?.term ?? null };
  }
}
