// Preserves the rows of unlogged tables across a switchover. Those rows are not replicated, so the tables are made
// LOGGED before the switchover and UNLOGGED again afterwards.

import type { MemberId } from '@understudy/core/cluster';
import type { Endpoint } from '@understudy/postgres/client';
import {
  formatRelationNames,
  listUnloggedRelations,
  setRelationPersistence,
  type UnloggedRelation,
} from '@understudy/postgres/instance';
import type { MemberStatus } from '../api/types.ts';
import type { EventLog } from '../status/event-log.ts';
import type { OperationContext } from './context.ts';

/**
 * Making the tables LOGGED writes their rows to the WAL, which increases the replicas' lag. A switchover to a replica
 * that is far behind would be refused, so the switchover waits (up to a timeout) until a replica's lag is below this
 * value. Only flushing counts, because replay may wait for a reader until the switchover begins.
 */
const MAX_CAUGHT_UP_LAG_BYTES = 1024 ** 2;
const CATCH_UP_TIMEOUT_MS = 30_000;

/** Makes unlogged tables logged, where possible, for the duration of a planned change of the primary. */
export class UnloggedTablePreserver {
  readonly #context: OperationContext;
  readonly #events: EventLog;
  readonly #primaryEndpoint: () => Endpoint | null;

  /** `primaryEndpoint` returns the superuser endpoint of the running primary, or null if there is none. */
  constructor(context: OperationContext, events: EventLog, primaryEndpoint: () => Endpoint | null) {
    this.#context = context;
    this.#events = events;
    this.#primaryEndpoint = primaryEndpoint;
  }

  /**
   * Runs `change` with the unlogged tables temporarily logged. If some tables cannot be made logged, an event names
   * them and `change` runs anyway. Those tables lose their rows. `targetMember` is the replica that must catch up
   * before `change` runs.
   */
  async preserveDuring<T>(targetMember: MemberId, change: () => Promise<T>): Promise<T> {
    const logged = await this.#makeLogged(targetMember);
    try {
      return await change();
    } finally {
      if (logged.length > 0) await this.#makeUnlogged(logged);
    }
  }

  async #makeLogged(targetMember: MemberId): Promise<readonly UnloggedRelation[]> {
    const endpoint = this.#primaryEndpoint();
    if (endpoint === null) return [];
    const { preserved, lost } = await listUnloggedRelations(endpoint).catch(() => ({ preserved: [], lost: [] }));
    if (preserved.length + lost.length === 0) return [];
    const logged = await setRelationPersistence(endpoint, preserved, 'LOGGED');
    const remaining = [...preserved, ...lost].filter(relation => !logged.includes(relation));
    if (remaining.length > 0)
      this.#emit(
        `The next primary will not have the rows of ${formatRelationNames(remaining)}: unlogged, and too large or locked.`,
      );
    const isCaughtUp = ({ id, role, lagStages }: MemberStatus): boolean =>
      role === 'replica' && id === targetMember && (lagStages?.flushed?.bytes ?? Infinity) < MAX_CAUGHT_UP_LAG_BYTES;
    const isReady = (): boolean => this.#context.status.members.some(isCaughtUp);
    await this.#context.waitUntil(isReady, 'A replica that has the tables', CATCH_UP_TIMEOUT_MS).catch(() => undefined);
    return logged;
  }

  async #makeUnlogged(logged: readonly UnloggedRelation[]): Promise<void> {
    const endpoint = this.#primaryEndpoint();
    const restored = endpoint === null ? [] : await setRelationPersistence(endpoint, logged, 'UNLOGGED');
    const remaining = logged.filter(relation => !restored.includes(relation));
    if (remaining.length > 0)
      this.#emit(
        `${formatRelationNames(remaining)}: unlogged before, and logged now. ALTER … SET UNLOGGED changes that.`,
      );
  }

  #emit(message: string): void {
    const term = this.#context.state.rule?.term ?? null;
    this.#events.append({ atMs: Date.now(), kind: 'decision', member: null, term, message, inputs: {} });
  }
}
