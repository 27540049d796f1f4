// The publication and subscription that replicate one database during a logical import, and the final copy of everything that logical replication does not cover.

import pg from 'pg';
import type { Endpoint } from '../connection.ts';
import { formatConninfo } from '../conninfo.ts';
import { PostgresError } from '../errors.ts';
import { ask, COLUMNS_DIGEST, FILLED_VIEWS, hinderingConstraints, TABLES, valuesOf } from './catalogue.ts';
import { conninfoOf, type DumpPrograms } from './dump-programs.ts';
import { isSameScript } from './roles.ts';

/** Identifies one database on the source and the target. */
export interface DatabasePair {
  readonly source: Endpoint;
  readonly target: Endpoint;
  /** The name of the publication, the slot and the subscription. */
  readonly name: string;
  readonly programs: DumpPrograms;
  /** The target's major version. */
  readonly major: number;
  readonly onNote: (note: string) => void;
  readonly signal: AbortSignal;
}

/** row_security=off turns a policy that would silently omit rows into an error. Values are sent as text, and a PostgreSQL 14 subscriber does not request unambiguous formats by itself. */
const SENDING = [
  'row_security=off',
  'datestyle=ISO',
  'intervalstyle=postgres',
  'extra_float_digits=3',
  'wal_sender_timeout=10min',
  'idle_in_transaction_session_timeout=0',
];

const SLOW_MS = 30_000;

/** Keeps the imported event triggers from firing on the import's own DDL. */
const UNNOTICED = 'SET session_replication_role = replica';

/** Replicates one database's tables by logical replication where possible. Everything else is copied at the cutover. */
export class FollowedDatabase {
  readonly #pair: DatabasePair;
  #schema = '';
  #columns: string | undefined;
  #followed: readonly string[] = [];
  /** Statements that re-enable the ALWAYS and REPLICA triggers. These are disabled meanwhile, because their effects already arrive from the source. */
  #triggers: readonly string[] = [];
  #late: readonly string[] = [];
  #constraints: readonly string[] = [];

  constructor(pair: DatabasePair) {
    this.#pair = pair;
  }

  /** The slot's name, or null if the database has no table that can be published. */
  get slot(): string | null {
    return this.#followed.length > 0 ? this.#pair.name : null;
  }

  /** Records the source's schema and tables. Call it before copying the schema. Returns the tables that cannot be published, largest first. */
  async survey(): Promise<readonly { readonly name: string; readonly bytes: number }[]> {
    const { source } = this.#pair;
    [this.#columns] = await valuesOf(source, COLUMNS_DIGEST);
    this.#schema = await this.#dumpSchema();
    const tables = await ask(source, [TABLES]);
    const hidden = tables.find(table => table['hidden'] === 't');
    if (hidden)
      throw new PostgresError(
        'clone-failed',
        `the role cannot read all rows of ${source.database}.${hidden['name']}: it needs SELECT, and BYPASSRLS where there are policies`,
      );
    this.#late = tables.filter(({ followed }) => followed !== 't').map(({ name }) => name!);
    this.#followed = tables.filter(({ followed }) => followed === 't').map(({ name }) => name!);
    return tables
      .filter(({ followed }) => followed !== 't')
      .map(({ name, bytes }) => ({ name: `${source.database}.${name}`, bytes: Number(bytes) }));
  }

  /** Creates the publication and the subscription, which waits for transactions that are open on the source. `passfile` holds the source's password. */
  async subscribe(passfile: string): Promise<void> {
    const { source, target, name, major, onNote, signal } = this.#pair;
    const constraints = await ask(target, [hinderingConstraints(this.#late)]);
    await ask(target, [UNNOTICED, ...constraints.map(({ drop }) => drop!)]);
    this.#constraints = constraints.map(({ add }) => add!);
    const firing = "pg_trigger WHERE tgenabled IN ('A', 'R')";
    this.#triggers = await valuesOf(
      target,
      `SELECT format('UPDATE pg_trigger SET tgenabled = %L WHERE oid = %s', tgenabled, oid) FROM ${firing}`,
    );
    await ask(target, [`UPDATE pg_trigger SET tgenabled = 'D' WHERE oid IN (SELECT oid FROM ${firing})`]);
    if (this.slot === null) return;
    await ask(source, [`CREATE PUBLICATION ${name} FOR TABLE ${this.#followed.map(table => `ONLY ${table}`).join(', ')}`], signal);
    const conninfo = pg.escapeLiteral(formatConninfo({ ...conninfoOf(source, SENDING), passfile }));
    // Apply changes as the superuser, like pg_restore, because a table's owner may be subject to its policies.
    const options = major >= 16 ? 'streaming = off, run_as_owner = true' : 'streaming = off';
    const slow = setTimeout(
      onNote,
      SLOW_MS,
      'The copy waits for transactions that are open on the old server: see pg_stat_activity and pg_prepared_xacts there',
    );
    await ask(
      target,
      [UNNOTICED, `CREATE SUBSCRIPTION ${name} CONNECTION ${conninfo} PUBLICATION ${name} WITH (${options})`],
      signal,
    ).finally(() => clearTimeout(slow));
  }

  /** Returns the number of tables whose initial sync is not complete. */
  async tablesLeft(): Promise<number> {
    return Number((await valuesOf(this.#pair.target, "SELECT count(*) FROM pg_subscription_rel WHERE srsubstate <> 'r'"))[0]);
  }

  /** A schema check that is cheap enough to run periodically. Throws `clone-unverified`. */
  async requireSameColumns(): Promise<void> {
    if ((await valuesOf(this.#pair.source, COLUMNS_DIGEST))[0] !== this.#columns) throw this.#changed();
  }

  /** Completes the import after the subscription has caught up: copies sequences, large objects and the unpublished tables, and refreshes materialized views. Throws `clone-unverified` if the schema has changed. */
  async finish(): Promise<void> {
    const { source, target, name, programs, signal } = this.#pair;
    // Stop replication first, so that no row is newer than its sequence.
    await ask(target, [UNNOTICED, `DROP SUBSCRIPTION IF EXISTS ${name}`]);
    await this.requireSameColumns();
    if (!isSameScript(await this.#dumpSchema(), this.#schema)) throw this.#changed();
    await programs.transfer(source, target, [
      '--data-only',
      '--encoding=UTF8',
      ...this.#followed.map(table => `--exclude-table-data=${table}`),
    ]);
    await ask(target, [UNNOTICED, ...this.#triggers, ...this.#constraints, ...this.#late.map(table => `ANALYZE ${table}`)], signal);
    await this.#refresh(await valuesOf(source, FILLED_VIEWS));
  }

  /** Removes the subscription, slot and publication of this import, or of an earlier one that was killed. */
  async release(): Promise<void> {
    const { source, target, name } = this.#pair;
    // This also drops the slots of tables that are still syncing. The database may not exist yet.
    await ask(target, [`DROP SUBSCRIPTION IF EXISTS ${name}`]).catch(() => undefined);
    const slot = `FROM pg_replication_slots WHERE slot_name = '${name}'`;
    await ask(source, [`SELECT pg_terminate_backend(active_pid, 10000) ${slot}`, `SELECT pg_drop_replication_slot(slot_name) ${slot}`]);
    if ((await valuesOf(source, `SELECT oid FROM pg_publication WHERE pubname = '${name}'`)).length > 0)
      await ask(source, [`DROP PUBLICATION ${name}`]);
  }

  /** Refreshes materialized views in repeated passes, because a view that reads another, perhaps through a function, fails until that one is populated. No search path is guessed, since it could resolve to the wrong tables. */
  async #refresh(views: readonly string[]): Promise<void> {
    const { target, onNote, signal } = this.#pair;
    const failures = new Map<string, Error>();
    for (const view of views)
      await ask(target, [UNNOTICED, `REFRESH MATERIALIZED VIEW ${view}`, `ANALYZE ${view}`], signal).catch((error: Error) =>
        failures.set(view, error),
      );
    signal.throwIfAborted();
    if (failures.size < views.length) return await this.#refresh([...failures.keys()]);
    // Reading an unpopulated view is an error, so no client gets wrong results meanwhile.
    for (const [view, { message }] of failures)
      onNote(`Refresh the materialized view ${target.database}.${view} yourself. It failed here: ${message}`);
  }

  /** Dumps the schema without the database's own settings and privileges, because operators change those to lock the application out before the cutover. */
  #dumpSchema(): Promise<string> {
    return this.#pair.programs.script('pg_dump', this.#pair.source, ['--schema-only', '--no-publications']);
  }

  #changed(): PostgresError {
    return changedMeanwhile(`the schema of ${this.#pair.source.database}`);
  }
}

/** Returns the error for a change on the source that logical replication does not carry. `what` names the changed object. */
export function changedMeanwhile(what: string): PostgresError {
  return new PostgresError(
    'clone-unverified',
    `${what} changed during the copy, and logical replication does not carry that. Start again, and run no migration until the switch`,
  );
}
