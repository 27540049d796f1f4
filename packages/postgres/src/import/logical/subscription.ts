// Manages the publication and subscription that replicate one database during a logical import, from the external
// server (the "source") to the new cluster (the "target"). Everything that logical replication does not cover is copied
// at the cutover, when the application switches to the target.

import { PostgresError } from '@understudy/core/cluster';
import { type Definitions, listDefinitionChanges, parseSchemaDump } from '@understudy/core/import';
import pg from 'pg';
import { getFirstRow } from '../../client/connection.ts';
import { formatConninfo } from '../../client/conninfo.ts';
import { UNTRUSTED_CALLS_SQL } from '../../client/user-code.ts';
import { allowOwnersToLoad, DISABLE_TRIGGERS_SQL } from '../owner-rights.ts';
import {
  constraintsThatBlockImportSql,
  POPULATED_MATVIEWS_SQL,
  queryColumn,
  runStatements,
  SCHEMA_FINGERPRINT_SQL,
} from './catalog.ts';
import { buildImportConninfo, type DumpProgramRunner } from './dump-programs.ts';
import {
  FollowedTables,
  type FollowedTablesOptions,
  type FollowedTablesState,
  type RowComparison,
} from './followed-tables.ts';
import { WITHOUT_ROWS_ARG, withSourceData } from './load-data.ts';
import { Obstacle, querySource, START_AGAIN } from './obstacles.ts';

/** The options for replicating one database. `source` and `target` identify that database on each side. */
export interface SubscriptionOptions extends FollowedTablesOptions {
  /** The path of a file with the source's password. */
  readonly passfile: string;
  readonly programs: DumpProgramRunner;
  /** The target's major version. */
  readonly targetMajor: number;
  /** Saves `state` durably. Called before a change to the target that a later process must know of. */
  readonly save: () => Promise<void>;
  readonly signal: AbortSignal;
}

/** The state that a later process needs to continue a subscription whose initial sync is complete. */
export interface SubscriptionState {
  readonly tables: FollowedTablesState;
  readonly schema: Definitions;
  readonly created: { readonly origin: string; readonly publicationVersion: string } | null;
  readonly targetSystemId: string;
  readonly restoreRestrictions: readonly string[];
  readonly droppedConstraints: ReadonlySet<string>;
  readonly truncatedReferrers: ReadonlySet<string>;
  readonly populatedViews: readonly string[];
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
/** The applications may be waiting for the cutover meanwhile. */
const CLEANUP_TIMEOUT_MS = 30_000;

/** Older versions apply a subscription's changes as the subscription's owner, who is a superuser. */
export const FIRST_MAJOR_THAT_APPLIES_AS_TABLE_OWNER = 16;

/** Replicates one database's tables by logical replication where possible. Everything else is copied at the cutover. */
export class DatabaseSubscription {
  readonly #options: SubscriptionOptions;
  readonly #tables: FollowedTables;
  #state: 'new' | 'running' | 'stopped' = 'new';
  #schema: Definitions = new Map();
  #lastComparison: { readonly fingerprint: string; readonly changes: readonly string[] } = {
    fingerprint: '',
    changes: [],
  };
  /** The target's replication origin and the version of the publication's catalog row, once both exist. */
  #created: { readonly origin: string; readonly publicationVersion: string } | null = null;
  #targetSystemId = '';
  /** The statements that restore what was lifted to let the owners load their tables. */
  #restoreRestrictions: readonly string[] = [];
  /** The number of deferred tables and placeholders when they were last saved. */
  #savedTableChanges = 0;
  /** The statement that restores each dropped constraint. */
  readonly #droppedConstraints = new Set<string>();
  readonly #truncatedReferrers = new Set<string>();
  #populatedViews: readonly string[] = [];

  /** With `saved`, the next call is `resume` or `finish`. */
  constructor(subscriptionOptions: SubscriptionOptions, saved?: SubscriptionState) {
    this.#options = subscriptionOptions;
    this.#tables = new FollowedTables(subscriptionOptions, saved?.tables);
    if (saved === undefined) return;
    this.#state = 'stopped';
    this.#schema = saved.schema;
    this.#created = saved.created;
    this.#targetSystemId = saved.targetSystemId;
    this.#restoreRestrictions = saved.restoreRestrictions;
    this.#populatedViews = saved.populatedViews;
    for (const statement of saved.droppedConstraints) this.#droppedConstraints.add(statement);
    for (const table of saved.truncatedReferrers) this.#truncatedReferrers.add(table);
  }

  get state(): SubscriptionState {
    return {
      tables: this.#tables.state,
      schema: this.#schema,
      created: this.#created,
      targetSystemId: this.#targetSystemId,
      restoreRestrictions: this.#restoreRestrictions,
      droppedConstraints: this.#droppedConstraints,
      truncatedReferrers: this.#truncatedReferrers,
      populatedViews: this.#populatedViews,
    };
  }

  get database(): string {
    return this.#options.source.database!;
  }

  get isStarted(): boolean {
    return this.#state !== 'new';
  }

  /** The slot's name. Null before `start`, and if the database has no table that can be published. */
  get slotName(): string | null {
    return this.#created && this.#options.name;
  }

  /** Records the source's schema and tables, and calls `copySchema`. Throws `clone-failed` if it cannot follow. */
  async prepare(copySchema: () => Promise<void>): Promise<void> {
    const { target, targetMajor, signal } = this.#options;
    await this.cleanUp();
    await this.#tables.inspect(signal);
    this.#lastComparison = { fingerprint: await this.#readFingerprint(signal), changes: [] };
    this.#schema = await this.#dumpSchema(signal);
    await copySchema();
    // It is unknown whether the target has such a change, so undoing it might not help.
    const [change] = await this.listChanges(false, signal);
    if (change) throw new PostgresError('clone-failed', `the schema changed as the copy began: ${change}. Start again`);
    if (this.#tables.followed.size > 0 && targetMajor < FIRST_MAJOR_THAT_APPLIES_AS_TABLE_OWNER)
      await this.#assertNoUntrustedCalls();
    const system = await runStatements<'id'>(target, ['SELECT system_identifier AS id FROM pg_control_system()']);
    this.#targetSystemId = String(BigInt.asUintN(64, BigInt(getFirstRow(system).id)));
  }

  /**
   * Creates the publication and the subscription, unless no table can be published. First drops the target's
   * constraints that would block the import, and lets the owners load their tables. Blocks until the transactions that
   * are open on the source have ended. Can be repeated after a failure.
   */
  async start(signal: AbortSignal): Promise<void> {
    await this.#dropBlockingConstraints();
    await allowOwnersToLoad(this.#options.target, 'true', this.#options.signal, async restore => {
      this.#restoreRestrictions = [...this.#restoreRestrictions, ...restore];
    });
    if (this.#tables.followed.size > 0) await this.#subscribe(signal);
    this.#state = 'running';
  }

  async #subscribe(signal: AbortSignal): Promise<void> {
    const { source, target, name, passfile, onNote } = this.#options;
    await this.cleanUp();
    await this.#dropSubscription();
    const tables = [...this.#tables.followed.keys()].map(table => `ONLY ${table}`);
    await runStatements(source, [`CREATE PUBLICATION ${name} FOR TABLE ${tables.join(', ')}`], signal);
    const publicationVersion = await this.#readPublicationVersion(signal);
    const conninfo = pg.escapeLiteral(formatConninfo({ ...buildImportConninfo(source, PUBLISHER_SETTINGS), passfile }));
    const slowTimer = setTimeout(
      onNote,
      SLOW_SUBSCRIBE_WARNING_MS,
      'The copy waits for transactions that are open on the old server: see pg_stat_activity and pg_prepared_xacts there',
    );
    const rows = await runStatements<'origin'>(
      target,
      [
        DISABLE_TRIGGERS_SQL,
        `CREATE SUBSCRIPTION ${name} CONNECTION ${conninfo} PUBLICATION ${name} WITH (streaming = off, enabled = off)`,
        `SELECT 'pg_' || oid AS origin FROM pg_subscription WHERE subname = '${name}'`,
      ],
      signal,
    ).finally(() => clearTimeout(slowTimer));
    await this.#alter('ENABLE');
    this.#created = { origin: getFirstRow(rows).origin, publicationVersion };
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

  /** Returns a text that changes whenever the subscription receives something. */
  async readLastReceiptTime(): Promise<string> {
    const { target, name } = this.#options;
    return (
      await queryColumn(target, `SELECT last_msg_receipt_time FROM pg_stat_subscription WHERE subname = '${name}'`)
    ).join();
  }

  /**
   * Lists the changes to the source's schema, and leaves tables whose rows may differ to the cutover. pg_dump locks
   * every table, so it runs only if the catalog has changed or `forcesDump` is set. Throws an Obstacle if the
   * publication was altered.
   */
  async listChanges(forcesDump: boolean, signal: AbortSignal): Promise<readonly string[]> {
    const suffix = ` (database ${this.database})`;
    if (this.#created && this.#created.publicationVersion !== (await this.#readPublicationVersion(signal)))
      throw new Obstacle(
        `may have withheld changes, because the publication ${this.#options.name}${suffix} was altered or dropped: ${START_AGAIN}`,
      );
    await this.#tables.deferChanged(signal);
    await this.#unsubscribeDeferredTables();
    const fingerprint = await this.#readFingerprint(signal);
    if (forcesDump || fingerprint !== this.#lastComparison.fingerprint)
      this.#lastComparison = {
        fingerprint,
        changes: listDefinitionChanges(this.#schema, await this.#dumpSchema(signal)),
      };
    return this.#lastComparison.changes.map(change => change + suffix);
  }

  /** See `FollowedTables.requireComparison`. */
  requireComparison(): void {
    this.#tables.requireComparison();
  }

  /** See `FollowedTables.compareRows`. */
  async compareRows(catchUp: () => Promise<void>, signal: AbortSignal): Promise<RowComparison> {
    const result = await this.#tables.compareRows(catchUp, signal);
    await this.#unsubscribeDeferredTables();
    return result;
  }

  /** See `FollowedTables.deferUnverified`. */
  async deferUnverified(): Promise<void> {
    this.#tables.deferUnverified();
    await this.#unsubscribeDeferredTables();
  }

  /** Removes the cause of a worker's error in the target's log, if it is this subscription's and that is possible. */
  async repair(error: string): Promise<void> {
    const { source, target, name, signal } = this.#options;
    // After a lost link, the WAL sender of the old connection holds the slot until the source notices the loss.
    const pid = new RegExp(`slot "${name}" is active for PID (\\d+)`).exec(error)?.[1];
    const slotSql = `FROM pg_replication_slots WHERE slot_name = '${name}' AND active_pid = ${pid}`;
    if (pid) await querySource(source, `SELECT pg_terminate_backend(active_pid) ${slotSql}`, signal);
    if (!new RegExp(`replication origin "${this.#created?.origin}["_]`).test(error)) return;
    // A replicated TRUNCATE omits partitioned tables and those that are not synced yet, so their foreign keys block it.
    const referrer = /^0A000 .*\n.* Table "(.*)" references /.exec(error)?.[1];
    if (referrer) {
      const sql = `SELECT oid::regclass FROM pg_class WHERE relname = ${pg.escapeLiteral(referrer)}`;
      for (const table of await queryColumn(target, sql)) this.#truncatedReferrers.add(table);
      await this.#dropBlockingConstraints();
    }
    await this.#tables.passFailedChange(error);
    await this.#unsubscribeDeferredTables();
  }

  /** Stops applying changes, until `resume`. */
  async stop(): Promise<void> {
    this.#state = 'stopped';
    await this.#alter('DISABLE');
    await this.#terminateWorkers();
  }

  /** Continues after a cutover that has failed. Otherwise does nothing. */
  async resume(): Promise<void> {
    if (this.#state !== 'stopped') return;
    await this.#dropBlockingConstraints();
    await this.#alter('ENABLE');
    this.#state = 'running';
  }

  /** Copies sequences, large objects and deferred tables after `stop`, and restores constraints. Can be repeated. */
  async copyRemainder(signal: AbortSignal): Promise<void> {
    const { source, target } = this.#options;
    const programs = this.#options.programs.withSignal(signal);
    // One transaction could not lock all large objects.
    const unlinkSql = "SELECT format('SELECT lo_unlink(%s)', oid) FROM pg_largeobject_metadata";
    await runStatements(target, await queryColumn(target, unlinkSql, signal), signal);
    const followedOids = new Set([...this.#tables.followed.values()].map(({ oid }) => oid));
    await withSourceData(source, target, followedOids, signal, async (snapshotArgs, loadRows) => {
      await programs.dumpAndRestore(source, target, [
        ...snapshotArgs,
        '--data-only',
        '--encoding=UTF8',
        WITHOUT_ROWS_ARG,
      ]);
      await loadRows();
    });
    this.#populatedViews = await queryColumn(source, POPULATED_MATVIEWS_SQL, signal);
    await runStatements(target, [DISABLE_TRIGGERS_SQL, ...this.#droppedConstraints], this.#options.signal).catch(
      (error: Error) => {
        throw new Obstacle(
          `has rows that violate a constraint in the copy (${error.message}): stop everything that writes there, or correct the rows`,
        );
      },
    );
  }

  /** Completes the database after `copyRemainder`. This cannot be undone, but repeated, and needs no source. */
  async finish(): Promise<void> {
    const { target, signal } = this.#options;
    await this.#dropSubscription();
    await this.#tables.dropPlaceholders();
    await runStatements(target, this.#restoreRestrictions, signal);
    await runStatements(
      target,
      this.#tables.deferred.map(table => `ANALYZE ${table}`),
      signal,
    );
    await this.#refreshMaterializedViews(this.#populatedViews);
  }

  /** Removes the slots and the publication of this import, or of an earlier one that was killed. */
  async cleanUp(): Promise<void> {
    const { source, name } = this.#options;
    // A worker would create its slot again. Errors are ignored, because the target may not exist yet, or have ended.
    await this.#alter('DISABLE')
      .then(() => this.#terminateWorkers())
      .catch(() => undefined);
    // ReplicationSlotNameForTablesync in tablesync.c names the slots of the initial sync.
    const slotsSql = `FROM pg_replication_slots WHERE slot_name ~ '^(${name}|pg_[0-9]+_sync_[0-9]+_${this.#targetSystemId})$' AND database = current_database()`;
    const publications = await querySource(source, `SELECT oid FROM pg_publication WHERE pubname = '${name}'`);
    await runStatements(
      source,
      [
        `SELECT pg_terminate_backend(active_pid, 10000) ${slotsSql}`,
        `SELECT pg_drop_replication_slot(slot_name) ${slotsSql}`,
        ...publications.map(() => `DROP PUBLICATION ${name}`),
      ],
      undefined,
      CLEANUP_TIMEOUT_MS,
    );
  }

  /** Alters the subscription if it exists, and then runs the other statements. */
  async #alter(action: string, ...statements: readonly string[]): Promise<void> {
    const { target, name } = this.#options;
    if ((await queryColumn(target, `SELECT oid FROM pg_subscription WHERE subname = '${name}'`)).length > 0)
      await runStatements(target, [DISABLE_TRIGGERS_SQL, `ALTER SUBSCRIPTION ${name} ${action}`, ...statements]);
  }

  /** Without a slot, DROP SUBSCRIPTION does not need the source. */
  #dropSubscription(): Promise<void> {
    return this.#alter('SET (slot_name = NONE)', `DROP SUBSCRIPTION ${this.#options.name}`);
  }

  /** Also ends a CREATE SUBSCRIPTION that was abandoned while it waited for the source. */
  async #terminateWorkers(): Promise<void> {
    const { target, name } = this.#options;
    await runStatements(target, [
      `SELECT pg_terminate_backend(pid, 60000) FROM (SELECT pid FROM pg_stat_subscription WHERE subname = '${name}'
        UNION SELECT pid FROM pg_stat_activity WHERE query ^@ 'CREATE SUBSCRIPTION ${name} ') workers`,
    ]);
  }

  /** A new worker skips the changes of a table that is not in pg_subscription_rel. */
  async #unsubscribeDeferredTables(): Promise<void> {
    const changes = this.#tables.deferred.length + this.#tables.state.dropStatements.length;
    if (changes > this.#savedTableChanges) await this.#options.save();
    this.#savedTableChanges = changes;
    if (this.#created === null || this.#tables.deferred.length === 0) return;
    const tables = `ARRAY[${this.#tables.deferred.map(table => pg.escapeLiteral(table)).join()}]::regclass[]`;
    const sql = `DELETE FROM pg_subscription_rel WHERE srsubstate = 'r' AND srrelid = ANY (${tables}) RETURNING 1`;
    if ((await queryColumn(this.#options.target, sql)).length === 0) return;
    await this.#terminateWorkers();
    await this.#dropBlockingConstraints();
  }

  async #dropBlockingConstraints(): Promise<void> {
    const { target, signal } = this.#options;
    const tables = [...this.#tables.deferred, ...this.#truncatedReferrers];
    const constraints = await runStatements<'add' | 'drop'>(target, [constraintsThatBlockImportSql(tables)], signal);
    for (const { add } of constraints) this.#droppedConstraints.add(add);
    if (constraints.length > 0) await this.#options.save();
    await runStatements(target, [DISABLE_TRIGGERS_SQL, ...constraints.map(({ drop }) => drop)], signal);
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
  async #dumpSchema(signal: AbortSignal): Promise<Definitions> {
    const { programs, source } = this.#options;
    const args = ['--schema-only', '--no-publications', '--no-tablespaces'];
    return parseSchemaDump(await programs.withSignal(signal).dump('pg_dump', source, args));
  }

  async #readFingerprint(signal: AbortSignal): Promise<string> {
    return JSON.stringify(await runStatements(this.#options.source, ['SET jit = off', SCHEMA_FINGERPRINT_SQL], signal));
  }

  async #readPublicationVersion(signal: AbortSignal): Promise<string> {
    const { source, name } = this.#options;
    return (await queryColumn(source, `SELECT xmin FROM pg_publication WHERE pubname = '${name}'`, signal)).join();
  }
}
