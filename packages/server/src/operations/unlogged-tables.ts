// Preserves the rows of unlogged tables across a switchover. Those rows are not replicated, so the tables are made
// LOGGED before the switchover and UNLOGGED again afterwards.

import { type MemberId, UnderstudyError } from '@understudy/core/cluster';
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

function refuse(why: string, to: MemberId): never {
  throw new UnderstudyError('unlogged-data', { why, to });
}

/** Makes unlogged tables logged for the duration of a planned change of the primary. */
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

  /** Throws `unlogged-data` if it is known beforehand that a switchover to `to` could not keep every table. */
  async requireAllPreservable(to: MemberId): Promise<void> {
    await this.#listPreservable(why => refuse(why, to));
  }

  /**
   * Runs `change` with the unlogged tables temporarily logged, once the replica `to` has caught up. If some tables
   * cannot be made logged, throws `unlogged-data`. With `acceptDataLoss`, an event names them instead.
   */
  async preserveDuring<T>(to: MemberId, acceptDataLoss: boolean, change: () => Promise<T>): Promise<T> {
    const onLoss = (why: string): void =>
      acceptDataLoss ? this.#emit(`The switchover EMPTIES unlogged tables: ${why}.`) : refuse(why, to);
    const endpoint = this.#primaryEndpoint();
    const preservable = await this.#listPreservable(onLoss);
    if (endpoint === null || preservable.length === 0) return await change();
    const logged = await setRelationPersistence(endpoint, preservable, 'LOGGED');
    try {
      const remaining = preservable.filter(relation => !logged.includes(relation));
      if (remaining.length > 0)
        onLoss(`a lock or a foreign key keeps ${formatRelationNames(remaining)} from being made logged`);
      await this.#waitForReplica(to);
      return await change();
    } finally {
      if (logged.length > 0) await this.#makeUnlogged(logged);
    }
  }

  /**
   * Calls `onLoss` with a clause if there are unlogged relations beside the returned ones. Returns none if they cannot
   * be listed, because the primary's agent looks for them again before it stops the server.
   */
  async #listPreservable(onLoss: (why: string) => void): Promise<readonly UnloggedRelation[]> {
    const endpoint = this.#primaryEndpoint();
    if (endpoint === null) return [];
    const { preserved, lost } = await listUnloggedRelations(endpoint).catch(() => ({ preserved: [], lost: [] }));
    if (lost.length > 0)
      onLoss(`${formatRelationNames(lost)} would exceed the size limit, or their database allows no connections`);
    return preserved;
  }

  async #waitForReplica(targetMember: MemberId): Promise<void> {
    const isCaughtUp = ({ id, role, lagStages }: MemberStatus): boolean =>
      role === 'replica' && id === targetMember && (lagStages?.flushed?.bytes ?? Infinity) < MAX_CAUGHT_UP_LAG_BYTES;
    const isReady = (): boolean => this.#context.status.members.some(isCaughtUp);
    await this.#context.waitUntil(isReady, 'A replica that has the tables', CATCH_UP_TIMEOUT_MS).catch(() => undefined);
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
    this.#events.append({
      atMs: Date.now(),
      kind: 'decision',
      member: null,
      term,
      message,
      inputs: { namesObjects: true },
    });
  }
}
