// Decides which tables of a database follow the external server (the "source") by logical replication. The others are
// deferred: the cutover copies them. A table becomes deferred when its rows in the copy (the "target") may be wrong, or
// when a change to it cannot be applied. Undoing a migration on the source is therefore enough to continue.

import { formatBytes, PostgresError } from '@understudy/core/cluster';
import { classifyTableChange, formatNameList, type TableVersion } from '@understudy/core/import';
import pg from 'pg';
import { type Endpoint, getFirstRow } from '../../client/connection.ts';
import { REFUSE_VIEWS_SQL, UNTRUSTED_CALLS_SQL } from '../../client/user-code.ts';
import { DISABLE_TRIGGERS_SQL } from '../owner-rights.ts';
import { runStatements, tableVersionsSql, USER_TABLES_SQL } from './catalog.ts';
import { prepareDigestQueries, readDigests } from './row-digests.ts';

const QUOTE_SQL = 'SET quote_all_identifiers = on';

interface FollowedTable {
  readonly oid: string;
  readonly bytes: number;
  version: ObservedVersion;
  wasAltered?: boolean;
}

/** Transactions before `horizon` had ended when the version was read. */
type ObservedVersion = TableVersion & { readonly horizon: string; readonly isUnpublished: boolean };

export interface RowComparison {
  readonly equalCount: number;
  readonly busy: string | null;
}

export interface FollowedTablesOptions {
  readonly source: Endpoint;
  readonly target: Endpoint;
  /** The name of the publication, the slot and the subscription. */
  readonly name: string;
  readonly onNote: (note: string) => void;
}

/** The state that a later process needs to continue. */
export interface FollowedTablesState {
  readonly followed: Map<string, FollowedTable>;
  readonly deferred: string[];
  readonly unverified: Set<string>;
  readonly withPlaceholders: Set<string>;
  readonly dropStatements: string[];
}

/** The names of tables are qualified and quoted. The methods throw the errors of withConnection. */
export class FollowedTables {
  readonly #options: FollowedTablesOptions;
  readonly #followed: Map<string, FollowedTable>;
  readonly #deferred: string[];
  readonly #withPlaceholders: Set<string>;
  readonly #dropStatements: string[];
  /** The followed tables whose rows have not been seen to be equal since the source last restarted. */
  #unverified: Set<string>;

  constructor(options: FollowedTablesOptions, saved?: FollowedTablesState) {
    this.#options = options;
    this.#followed = new Map(saved?.followed);
    this.#deferred = [...(saved?.deferred ?? [])];
    this.#unverified = new Set(saved?.unverified);
    this.#withPlaceholders = new Set(saved?.withPlaceholders);
    this.#dropStatements = [...(saved?.dropStatements ?? [])];
  }

  get state(): FollowedTablesState {
    return {
      followed: this.#followed,
      deferred: this.#deferred,
      unverified: this.#unverified,
      withPlaceholders: this.#withPlaceholders,
      dropStatements: this.#dropStatements,
    };
  }

  get followed(): ReadonlyMap<string, { readonly oid: string }> {
    return this.#followed;
  }

  get deferred(): readonly string[] {
    return this.#deferred;
  }

  /** Records the source's tables. Throws `clone-failed` if the role cannot read one. */
  async inspect(signal: AbortSignal): Promise<void> {
    const { source } = this.#options;
    const versions = await this.#readVersions(signal);
    const tables = await runStatements<'name' | 'oid'>(source, [QUOTE_SQL, USER_TABLES_SQL]);
    for (const { name, oid, bytes, hidden } of tables) {
      if (hidden === 't')
        throw new PostgresError(
          'clone-failed',
          `the role cannot read all rows of ${source.database}.${name}: it needs SELECT, and BYPASSRLS where there are policies`,
        );
      this.#followed.set(name, { oid, bytes: Number(bytes), version: versions.get(name)! });
    }
    const names = tables
      .filter(({ name, followed }) => followed !== 't' || !versions.has(name))
      .map(({ name }) => name);
    this.#defer(names, 'are unlogged or have no usable primary key');
  }

  /** Defers the tables whose rows may have changed without being replicated. */
  async deferChanged(signal: AbortSignal): Promise<void> {
    const versions = await this.#readVersions(signal);
    const changed: string[] = [];
    for (const [name, table] of this.#followed) {
      const version = versions.get(name)!;
      const change = classifyTableChange(table.version, version);
      table.wasAltered ||= change !== 'none';
      if (
        change === 'replaced' ||
        version.isUnpublished ||
        // A placeholder may have received the values of a column that had another name for a while.
        (table.wasAltered && this.#withPlaceholders.has(name)) ||
        (change === 'rewritten' && !(await this.#hasOldRow(name, table, signal)))
      )
        changed.push(name);
      else table.version = { ...version, columns: version.columns.slice(0, table.version.columns.length) };
    }
    this.#defer(changed, 'were altered or taken out of the publication');
  }

  /** Call this when the source has restarted, because it may have been restored to an earlier state. */
  requireComparison(): void {
    this.#unverified = new Set(this.#followed.keys());
  }

  /**
   * Compares the rows of the tables that need it, and defers those that differ. `catchUp` must wait until the target
   * has what the source has committed. Returns the number of equal tables, and the tables that were written to
   * meanwhile, as a text with their size. Those still need the comparison.
   */
  async compareRows(catchUp: () => Promise<void>, signal: AbortSignal): Promise<RowComparison> {
    const { source, target } = this.#options;
    // Another restart replaces the set, and with it all results of this call.
    const unverified = this.#unverified;
    for (const name of unverified) if (!this.#followed.has(name)) unverified.delete(name);
    if (unverified.size === 0) return { equalCount: 0, busy: null };
    const queries = await prepareDigestQueries(source, unverified, signal);
    const before = await readDigests(source, queries, signal);
    await catchUp();
    const copied = await readDigests(target, queries, signal);
    const unequal = new Map([...queries].filter(([name]) => before.get(name) !== copied.get(name)));
    const after = await readDigests(source, unequal, signal);
    const busy = [...unequal.keys()].filter(name => after.get(name) !== before.get(name));
    const rest = [...unverified].filter(name => !busy.includes(name));
    for (const name of rest) unverified.delete(name);
    const isFollowed = (name: string): boolean => this.#followed.has(name);
    this.#defer(
      rest.filter(name => !queries.has(name)).filter(isFollowed),
      "cannot be compared after the old server's restart",
    );
    this.#defer(
      rest.filter(name => unequal.has(name)).filter(isFollowed),
      'have other rows than on the old server since its restart, as after a restore from a snapshot',
    );
    const stillBusy = busy.filter(isFollowed);
    return { equalCount: queries.size - unequal.size, busy: stillBusy.length > 0 ? this.#describe(stillBusy) : null };
  }

  /** Defers the tables that `compareRows` could not settle. */
  deferUnverified(): void {
    const names = [...this.#unverified].filter(name => this.#followed.has(name));
    this.#defer(names, "were written to while they were compared after the old server's restart");
  }

  /**
   * Lets the subscription pass a change that it fails on, which stays in the source's WAL even if its cause is undone.
   * `error` is an entry of the target's log, beginning with the SQLSTATE. PostgreSQL needs a table and its columns even
   * to skip a change (logicalrep_rel_open in relation.c), so missing ones get placeholders.
   */
  async passFailedChange(error: string): Promise<void> {
    const { target } = this.#options;
    const [, schema, relation, problem = ''] = /target relation "(.*?)\.(.*?)" (.*)/.exec(error) ?? [];
    if (schema === undefined || relation === undefined) return;
    const name = `${pg.escapeIdentifier(schema)}.${pg.escapeIdentifier(relation)}`;
    if (problem === 'does not exist') {
      await runStatements(target, [DISABLE_TRIGGERS_SQL, `CREATE TABLE ${name} ()`]);
      this.#dropStatements.unshift(`DROP TABLE IF EXISTS ${name}`);
    } else if (problem.startsWith('is missing replicated column')) {
      const oid = `${pg.escapeLiteral(name)}::regclass`;
      const rootSql = `SELECT coalesce(pg_partition_root(${oid}), ${oid}) AS root`;
      const { root } = getFirstRow(await runStatements<'root'>(target, [rootSql]));
      const heirsSql = `WITH RECURSIVE heirs (heir) AS (SELECT ${pg.escapeLiteral(root)}::regclass
        UNION SELECT inhrelid::regclass FROM pg_inherits JOIN heirs ON inhparent = heir) TABLE heirs`;
      for (const { heir } of await runStatements<'heir'>(target, [QUOTE_SQL, heirsSql]))
        this.#withPlaceholders.add(heir);
      for (const [column] of problem.matchAll(/"[^"]+"/g)) {
        await runStatements(target, [DISABLE_TRIGGERS_SQL, `ALTER TABLE ${root} ADD ${column} text`]);
        this.#dropStatements.unshift(`ALTER TABLE IF EXISTS ${root} DROP IF EXISTS ${column}`);
      }
    } else if (this.#followed.has(name) && /^(22|23|55000)/.test(error))
      this.#defer([name], 'had a change that the copy cannot apply');
  }

  async dropPlaceholders(): Promise<void> {
    await runStatements(this.#options.target, [DISABLE_TRIGGERS_SQL, ...this.#dropStatements]);
  }

  /** ALTER TABLE gives all rows its own transaction ID when it rewrites them, whereas VACUUM FULL keeps their IDs. */
  async #hasOldRow(name: string, { oid, version }: FollowedTable, signal: AbortSignal): Promise<boolean> {
    const finds = async (sql: string): Promise<boolean> =>
      (await runStatements(this.#options.source, [REFUSE_VIEWS_SQL, sql], signal)).length > 0;
    return (
      !(await finds(`SELECT 1 FROM (${UNTRUSTED_CALLS_SQL}) calls WHERE relid = ${oid}`)) &&
      (await finds(
        `SELECT 1 FROM (SELECT xmin FROM ONLY ${name} LIMIT 10000) t WHERE age(xmin) > age('${version.horizon}'::xid) LIMIT 1`,
      ))
    );
  }

  async #readVersions(signal: AbortSignal): Promise<ReadonlyMap<string, ObservedVersion>> {
    const rows = await runStatements<'name' | 'version'>(
      this.#options.source,
      [QUOTE_SQL, 'SET jit = off', tableVersionsSql(this.#options.name)],
      signal,
    );
    return new Map(rows.map(({ name, version }) => [name, JSON.parse(version) as ObservedVersion]));
  }

  #defer(names: readonly string[], reason: string): void {
    if (names.length === 0) return;
    this.#options.onNote(`These tables ${reason}, and are copied during the cutover ${this.#describe(names)}`);
    for (const name of names) this.#followed.delete(name);
    this.#deferred.push(...names);
  }

  /** Takes followed tables, and returns a text such as `(16 kB): shop.public.a, shop.public.b`. */
  #describe(names: readonly string[]): string {
    const size = formatBytes(names.reduce((sum, name) => sum + this.#followed.get(name)!.bytes, 0));
    return `(${size}): ${formatNameList(names.map(name => `${this.#options.source.database}.${name.replaceAll('"', '')}`))}`;
  }
}
