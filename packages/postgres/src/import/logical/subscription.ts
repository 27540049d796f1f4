// Manages the publication and subscription that replicate one database during a logical import, from the external
// server (the "source") to the new cluster (the "target"). Everything that logical replication does not cover is copied
// at the cutover, when the application switches to the target.

import { PostgresError } from '@understudy/core/cluster';
import pg from 'pg';
import type { Endpoint } from '../../client/connection.ts';
import { formatConninfo } from '../../client/conninfo.ts';
import { UNTRUSTED_CALLS_SQL } from '../../client/user-code.ts';
import { allowOwnersToLoad, DISABLE_TRIGGERS_SQL } from '../owner-rights.ts';
import {
  COLUMNS_DIGEST_SQL,
  constraintsThatBlockImportSql,
  POPULATED_MATVIEWS_SQL,
  queryColumn,
  runStatements,
  USER_TABLES_SQL,
} from './catalog.ts';
import { buildImportConninfo, type DumpProgramRunner } from './dump-programs.ts';
import { WITHOUT_ROWS_ARG, withSourceData } from './load-data.ts';
import { areDumpsEquivalent } from './roles.ts';

/** The options for replicating one database. `source` and `target` identify that database on each side. */
export interface SubscriptionOptions {
  readonly source: Endpoint;
  readonly target: Endpoint;
  /** The name of the publication, the slot and the subscription. */
  readonly name: string;
  readonly programs: DumpProgramRunner;
  /** The target's major version. */
  readonly targetMajor: number;
  readonly onNote: (note: string) => void;
  readonly signal: AbortSignal;
}

/**
 * Settings for the subscription's sessions on the source. With row_security=off, a policy that would silently omit rows
 * raises an error instead. The output formats are fixed because values are sent as text, and a PostgreSQL 14 subscriber
 * does not request unambiguous formats by itself.
 */
const PUBLISHER_SETTINGS = [
  'row_security=off',
  'datestyle=ISO',
  'intervalstyle=postgres',
  'extra_float_digits=3',
  'wal_sender_timeout=10min',
  'idle_in_transaction_session_timeout=0',
];

const SLOW_SUBSCRIBE_WARNING_MS = 30_000;

/** Older versions apply a subscription's changes as the subscription's owner, who is a superuser. */
export const FIRST_MAJOR_THAT_APPLIES_AS_TABLE_OWNER = 16;

/** Replicates one database's tables by logical replication where possible. Everything else is copied at the cutover. */
export class DatabaseSubscription {
  readonly #options: SubscriptionOptions;
  #schemaDump = '';
  #columnsDigest: string | undefined;
  #publishedTables: readonly string[] = [];
  #publishedOids: ReadonlySet<string> = new Set();
  #restoreRestrictions: (() => Promise<unknown>) | undefined;
  #unpublishedTables: readonly string[] = [];
  #addConstraintStatements: readonly string[] = [];

  constructor(subscriptionOptions: SubscriptionOptions) {
    this.#options = subscriptionOptions;
  }

  get database(): string {
    return this.#options.source.database!;
  }

  /** The slot's name, or null if the database has no table that can be published. */
  get slotName(): string | null {
    return this.#publishedTables.length > 0 ? this.#options.name : null;
  }

  /**
   * Records the source's schema and tables. Call this before copying the schema. Returns the tables that cannot be
   * published, largest first.
   */
  async inspectSource(): Promise<readonly { readonly name: string; readonly bytes: number }[]> {
    const { source } = this.#options;
    [this.#columnsDigest] = await queryColumn(source, COLUMNS_DIGEST_SQL);
    this.#schemaDump = await this.#dumpSchema();
    const tables = await runStatements(source, [USER_TABLES_SQL]);
    const unreadableTable = tables.find(table => table['hidden'] === 't');
    if (unreadableTable)
      throw new PostgresError(
        'clone-failed',
        `the role cannot read all rows of ${source.database}.${unreadableTable['name']}: it needs SELECT, and BYPASSRLS where there are policies`,
      );
    this.#unpublishedTables = tables.filter(({ followed }) => followed !== 't').map(({ name }) => name!);
    this.#publishedTables = tables.filter(({ followed }) => followed === 't').map(({ name }) => name!);
    this.#publishedOids = new Set(tables.filter(({ followed }) => followed === 't').map(({ oid }) => oid!));
    return tables
      .filter(({ followed }) => followed !== 't')
      .map(({ name, bytes }) => ({ name: `${source.database}.${name}`, bytes: Number(bytes) }));
  }

  /**
   * Creates the publication and the subscription, unless no table can be published. First drops the target's
   * constraints that would block the import, and lets the owners load their tables; `finish` restores both.
   * Creating the subscription blocks until the transactions that are open on the source have ended. `passfile` is the
   * path of a file with the source's password.
   */
  async subscribe(passfile: string): Promise<void> {
    const { source, target, name, targetMajor, onNote, signal } = this.#options;
    const constraints = await runStatements(target, [constraintsThatBlockImportSql(this.#unpublishedTables)]);
    await runStatements(target, [DISABLE_TRIGGERS_SQL, ...constraints.map(({ drop }) => drop!)]);
    this.#addConstraintStatements = constraints.map(({ add }) => add!);
    this.#restoreRestrictions = await allowOwnersToLoad(target, 'true', signal);
    if (this.slotName === null) return;
    if (targetMajor < FIRST_MAJOR_THAT_APPLIES_AS_TABLE_OWNER) await this.#assertNoUntrustedCalls();
    await runStatements(
      source,
      [`CREATE PUBLICATION ${name} FOR TABLE ${this.#publishedTables.map(table => `ONLY ${table}`).join(', ')}`],
      signal,
    );
    const conninfo = pg.escapeLiteral(formatConninfo({ ...buildImportConninfo(source, PUBLISHER_SETTINGS), passfile }));
    const slowTimer = setTimeout(
      onNote,
      SLOW_SUBSCRIBE_WARNING_MS,
      'The copy waits for transactions that are open on the old server: see pg_stat_activity and pg_prepared_xacts there',
    );
    await runStatements(
      target,
      [
        DISABLE_TRIGGERS_SQL,
        `CREATE SUBSCRIPTION ${name} CONNECTION ${conninfo} PUBLICATION ${name} WITH (streaming = off)`,
      ],
      signal,
    ).finally(() => clearTimeout(slowTimer));
  }

  async #assertNoUntrustedCalls(): Promise<void> {
    const { target, targetMajor } = this.#options;
    const [name] = await queryColumn(target, `SELECT function FROM (${UNTRUSTED_CALLS_SQL}) calls LIMIT 1`);
    if (name !== undefined)
      throw new PostgresError(
        'clone-failed',
        `a table or domain of ${target.database} calls ${name}, which PostgreSQL ${targetMajor} would run as a superuser while it follows. Copy into PostgreSQL 16 or later, or without following`,
      );
  }

  /** Returns the number of tables whose initial sync is not complete. */
  async countUnsyncedTables(): Promise<number> {
    return Number(
      (await queryColumn(this.#options.target, "SELECT count(*) FROM pg_subscription_rel WHERE srsubstate <> 'r'"))[0],
    );
  }

  /**
   * A schema check that is cheap enough to run periodically. Throws `clone-unverified` if any column has changed on the
   * source.
   */
  async assertColumnsUnchanged(): Promise<void> {
    if ((await queryColumn(this.#options.source, COLUMNS_DIGEST_SQL))[0] !== this.#columnsDigest)
      throw this.#schemaChangedError();
  }

  /**
   * Completes the import after the subscription has caught up. Drops the subscription, copies sequences, large objects
   * and the unpublished tables, restores triggers and constraints, and refreshes materialized views. Throws
   * `clone-unverified` if the schema has changed.
   */
  async finish(): Promise<void> {
    const { source, target, name, programs, signal } = this.#options;
    // Stop replication before the sequences are copied. Otherwise a row could arrive later with an ID beyond the copied
    // sequence's value, and the sequence would hand out that ID again.
    await runStatements(target, [DISABLE_TRIGGERS_SQL, `DROP SUBSCRIPTION IF EXISTS ${name}`]);
    await this.assertColumnsUnchanged();
    if (!areDumpsEquivalent(await this.#dumpSchema(), this.#schemaDump)) throw this.#schemaChangedError();
    await withSourceData(source, target, this.#publishedOids, signal, async (snapshotArgs, loadRows) => {
      await programs.dumpAndRestore(source, target, [
        ...snapshotArgs,
        '--data-only',
        '--encoding=UTF8',
        WITHOUT_ROWS_ARG,
      ]);
      await loadRows();
    });
    await this.#restoreRestrictions?.();
    await runStatements(
      target,
      [
        DISABLE_TRIGGERS_SQL,
        ...this.#addConstraintStatements,
        ...this.#unpublishedTables.map(table => `ANALYZE ${table}`),
      ],
      signal,
    );
    await this.#refreshMaterializedViews(await queryColumn(source, POPULATED_MATVIEWS_SQL));
  }

  /** Removes the subscription, slot and publication of this import, or of an earlier one that was killed. */
  async cleanUp(): Promise<void> {
    const { source, target, name } = this.#options;
    // DROP SUBSCRIPTION also drops the slots of tables that are still syncing. Errors are ignored, because the target
    // database may not exist yet.
    await runStatements(target, [`DROP SUBSCRIPTION IF EXISTS ${name}`]).catch(() => undefined);
    const slotFromSql = `FROM pg_replication_slots WHERE slot_name = '${name}'`;
    await runStatements(source, [
      `SELECT pg_terminate_backend(active_pid, 10000) ${slotFromSql}`,
      `SELECT pg_drop_replication_slot(slot_name) ${slotFromSql}`,
    ]);
    if ((await queryColumn(source, `SELECT oid FROM pg_publication WHERE pubname = '${name}'`)).length > 0)
      await runStatements(source, [`DROP PUBLICATION ${name}`]);
  }

  /**
   * Refreshes materialized views in repeated passes. One view may read another, perhaps through a function, and then
   * fails until the other view is populated.
   *
   * A view fails in every pass if its functions rely on a particular search_path. Guessing the path could resolve names
   * to the wrong tables, so the operator is asked to refresh such a view.
   */
  async #refreshMaterializedViews(views: readonly string[]): Promise<void> {
    const { target, onNote, signal } = this.#options;
    const failures = new Map<string, Error>();
    for (const view of views)
      await runStatements(
        target,
        [DISABLE_TRIGGERS_SQL, `REFRESH MATERIALIZED VIEW ${view}`, `ANALYZE ${view}`],
        signal,
      ).catch((error: Error) => failures.set(view, error));
    signal.throwIfAborted();
    if (failures.size < views.length) return await this.#refreshMaterializedViews([...failures.keys()]);
    // Until the operator refreshes such a view, reading it raises an error, so no client gets wrong results.
    for (const [view, { message }] of failures)
      onNote(`Refresh the materialized view ${target.database}.${view} yourself. It failed here: ${message}`);
  }

  /**
   * Dumps the source's schema. The dump omits the settings and privileges of the database itself, because operators
   * change those to lock the application out before the cutover.
   */
  #dumpSchema(): Promise<string> {
    return this.#options.programs.dump('pg_dump', this.#options.source, ['--schema-only', '--no-publications']);
  }

  #schemaChangedError(): PostgresError {
    return createChangedDuringImportError(`the schema of ${this.#options.source.database}`);
  }
}

/** Returns the error for a change on the source that logical replication does not carry. */
export function createChangedDuringImportError(changedObject: string): PostgresError {
  return new PostgresError(
    'clone-unverified',
    `${changedObject} changed during the copy, and logical replication does not carry that. Start again, and run no migration until the cutover`,
  );
}
