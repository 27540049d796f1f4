// Hands the logical replication subscriptions of the external server (the "source") over to its copy. A subscription
// can continue in the copy only if the source has confirmed nothing to the publisher that the copy lacks.

import { pollUntil, succeeds } from '@understudy/os';
import pg from 'pg';
import type { Endpoint, QueryRow } from '../client/connection.ts';
import { queryColumn, runStatements } from './logical/catalog.ts';
import { querySource } from './logical/obstacles.ts';

const WORKER_EXIT_TIMEOUT_MS = 60_000;
const POLL_MS = 50;

export interface SourceSubscription {
  readonly database: string;
  readonly name: string;
  readonly isEnabled: boolean;
}

/** Lists the subscriptions of all databases. Any role may. Throws connection errors. */
export async function listSubscriptions(server: Endpoint): Promise<readonly SourceSubscription[]> {
  const rows = await querySource<'datname' | 'subname'>(
    server,
    'SELECT datname, subname, subenabled FROM pg_subscription JOIN pg_database d ON d.oid = subdbid ORDER BY 1, 2',
  );
  return rows.map(row => ({ database: row.datname, name: row.subname, isEnabled: row['subenabled'] === 't' }));
}

export function formatSubscriptionName({ name, database }: Pick<SourceSubscription, 'name' | 'database'>): string {
  return `${name} (database ${database})`;
}

/**
 * Disables the source's subscriptions for the cutover. They are writers like the application, and whatever they apply
 * after the cutover, the publisher never sends again.
 */
export class SubscriptionHandover {
  readonly #source: Endpoint;
  #disabled: SourceSubscription[];

  /** `disabled` are the subscriptions that an interrupted cutover may have disabled. */
  constructor(source: Endpoint, disabled: readonly SourceSubscription[] = []) {
    this.#source = source;
    this.#disabled = [...disabled];
  }

  /** The subscriptions that this object has disabled. */
  get disabled(): readonly SourceSubscription[] {
    return this.#disabled;
  }

  /**
   * Disables the subscriptions that the role may alter, and waits until their workers have exited. Throws connection
   * errors, and an Error if a worker does not exit in time. `remember` gets the candidates before any is changed.
   */
  async disable(remember?: (candidates: readonly SourceSubscription[]) => Promise<void>): Promise<void> {
    const enabled = (await listSubscriptions(this.#source)).filter(({ isEnabled }) => isEnabled);
    if (enabled.length > 0) await remember?.([...this.#disabled, ...enabled]);
    for (const subscription of enabled)
      if (await this.#tryAlter(subscription, 'DISABLE')) this.#disabled.push(subscription);
    if (this.#disabled.length === 0) return;
    const workersSql =
      'SELECT pid FROM pg_stat_subscription JOIN pg_subscription s ON s.oid = subid WHERE pid IS NOT NULL AND NOT subenabled';
    const haveExited = async (): Promise<true | null> =>
      (await queryColumn(this.#source, workersSql)).length === 0 || null;
    if ((await pollUntil(haveExited, { intervalMs: POLL_MS, timeoutMs: WORKER_EXIT_TIMEOUT_MS })) === null)
      throw new Error(`a disabled subscription still has a worker after ${WORKER_EXIT_TIMEOUT_MS} ms`);
  }

  /** Enables the subscriptions again after a cutover that did not happen. Those that fail stay in `disabled`. */
  async undo(): Promise<void> {
    const failed: SourceSubscription[] = [];
    for (const subscription of this.#disabled)
      if (!(await this.#tryAlter(subscription, 'ENABLE'))) failed.push(subscription);
    this.#disabled = failed;
  }

  #tryAlter({ database, name }: SourceSubscription, action: 'ENABLE' | 'DISABLE'): Promise<boolean> {
    return succeeds(
      runStatements({ ...this.#source, database }, [`ALTER SUBSCRIPTION ${pg.escapeIdentifier(name)} ${action}`]),
    );
  }
}

/**
 * Lists each subscription of the current database with the publisher's LSN up to which it has applied changes, and the
 * states of its tables. A subscription's replication origin is named after its OID (ReplicationOriginNameForLogicalRep
 * in worker.c).
 */
const PROGRESS_SQL = `SELECT subname AS name, (SELECT remote_lsn FROM pg_replication_origin_status WHERE external_id = 'pg_' || s.oid) AS lsn,
    (SELECT coalesce(json_agg(json_build_object('name', srrelid::regclass::text, 'state', srsubstate, 'lsn', srsublsn) ORDER BY srrelid), '[]')
      FROM pg_subscription_rel WHERE srsubid = s.oid) AS tables
  FROM pg_subscription s WHERE subdbid = (SELECT oid FROM pg_database WHERE datname = current_database()) ORDER BY 1`;

/** The progress of a database's subscriptions, for `restoreSubscriptionProgress`. */
export type SubscriptionProgress = readonly QueryRow<'name' | 'tables'>[];

/** Returns nothing unless the role is a superuser, because pg_dump omits subscriptions for other roles. */
export async function readSubscriptionProgress(source: Endpoint, signal?: AbortSignal): Promise<SubscriptionProgress> {
  const [isSuperuser] = await queryColumn(source, "SELECT current_setting('is_superuser')", signal);
  return isSuperuser === 'on' ? await runStatements(source, [PROGRESS_SQL], signal) : [];
}

/**
 * Gives the subscriptions of a logically copied database their tables and positions, as pg_upgrade does from PostgreSQL
 * 17 on. pg_dump creates a subscription without tables, and such a subscription confirms every change and applies none.
 *
 * `before` and `after` are read around the copy of the last data. If a subscription has advanced, or is in the
 * middle of a table's initial sync, no position is known to match the copied rows. Such a subscription is detached from
 * its slot, so that PostgreSQL refuses to enable it. Returns the names of those subscriptions, formatted by
 * `formatSubscriptionName`. Throws connection errors.
 */
export async function restoreSubscriptionProgress(
  target: Endpoint,
  before: SubscriptionProgress,
  after: SubscriptionProgress,
): Promise<readonly string[]> {
  const detached: string[] = [];
  for (const progress of after) {
    const { name, lsn, tables } = progress;
    const subscription = `FROM pg_subscription s, pg_database d WHERE d.oid = subdbid AND datname = current_database() AND subname = ${pg.escapeLiteral(name)}`;
    const states = (JSON.parse(tables) as { readonly state: string }[]).map(({ state }) => state);
    const canContinue =
      before.some(earlier => JSON.stringify(earlier) === JSON.stringify(progress)) &&
      states.every(state => state === 'r' || state === 'i');
    const restoreStatements = [
      `DELETE FROM pg_subscription_rel WHERE srsubid = (SELECT s.oid ${subscription})`,
      `INSERT INTO pg_subscription_rel (srsubid, srrelid, srsubstate, srsublsn) SELECT (SELECT s.oid ${subscription}), name::regclass, state::"char", lsn
        FROM json_to_recordset(${pg.escapeLiteral(tables)}) AS t (name text, state text, lsn pg_lsn)`,
      ...(lsn
        ? [`SELECT pg_replication_origin_advance('pg_' || s.oid, ${pg.escapeLiteral(lsn)}) ${subscription}`]
        : []),
    ];
    await runStatements(target, [
      'SET session_replication_role = replica',
      ...(canContinue ? restoreStatements : [`ALTER SUBSCRIPTION ${pg.escapeIdentifier(name)} SET (slot_name = NONE)`]),
    ]);
    if (!canContinue) detached.push(formatSubscriptionName({ name, database: target.database! }));
  }
  return detached;
}
