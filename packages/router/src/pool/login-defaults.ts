// Keeps a client's default settings stable when ALTER ROLE … SET or ALTER DATABASE … SET changes them while the client
// is connected. If SET cannot restore a default that may change a result, the client must connect again.

import type { BackendConnection } from '../backend/connection.ts';
import { queryInBackground } from '../backend/internal-query.ts';
import { LoginRefused } from '../backend/login.ts';
import { decodeHexText, hexEncodeSqlExpression, SettingValueMap } from '../backend/settings-set.ts';
import { ADDRESS_AND_SERVER_RUN_ID_COLUMNS, recordAddressAndServerRunId } from '../backend/transaction-id.ts';

export const DATABASE_OID_SQL =
  '(SELECT d.oid FROM pg_catalog.pg_database AS d WHERE d.datname OPERATOR(pg_catalog.=) pg_catalog.current_database())';
/** Selects the ALTER ROLE … SET and ALTER DATABASE … SET entries that apply to this login. */
export const ROLE_SETTINGS_SQL: string = `SELECT * FROM pg_catalog.pg_db_role_setting AS s
  WHERE s.setdatabase OPERATOR(pg_catalog.=) ANY (ARRAY[0, ${DATABASE_OID_SQL}])
    AND s.setrole OPERATOR(pg_catalog.=) ANY (ARRAY[0, (SELECT r.oid FROM pg_catalog.pg_roles AS r WHERE r.rolname OPERATOR(pg_catalog.=) SESSION_USER)])`;
/**
 * Loads pgvector's library, if the database has it, by parsing a vector. Its settings exist only from then on, and
 * applications ask for them after a search, which may have run on another connection.
 */
const LOAD_PGVECTOR_SQL = `SELECT pg_catalog.count(pg_catalog.array_in('{[0]}', t.oid, -1)) FROM pg_catalog.pg_type AS t
  JOIN pg_catalog.pg_proc AS p ON p.oid OPERATOR(pg_catalog.=) t.typinput::pg_catalog.oid
  WHERE t.typname OPERATOR(pg_catalog.=) 'vector' AND p.probin OPERATOR(pg_catalog.~) '(^|/)vector$'`;
/**
 * Selects a hash of the `ROLE_SETTINGS_SQL` rows, which serves as the version of the defaults. Also selects the
 * database's OID, the role, whether a sequence has a cache, and the columns that {@link recordAddressAndServerRunId}
 * parses.
 */
const DEFAULTS_VERSION_SQL = `SELECT pg_catalog.hashtextextended(pg_catalog.json_agg(s ORDER BY s.setdatabase, s.setrole)::pg_catalog.text, 0), ${DATABASE_OID_SQL},
    pg_catalog.hashtext(pg_catalog.current_setting('role')), EXISTS (SELECT FROM pg_catalog.pg_sequence WHERE seqcache OPERATOR(pg_catalog.>) 1), ${ADDRESS_AND_SERVER_RUN_ID_COLUMNS}
  FROM (${ROLE_SETTINGS_SQL}) AS s`;
/**
 * Selects the login default of every setting that a user may change, and whether that default comes from ALTER ROLE or
 * ALTER DATABASE rather than from the configuration file.
 *
 * - Per-transaction settings and the like are excluded, because they have no default of their own.
 * - `role` and custom settings are added separately, because pg_settings does not list them. If a custom setting has
 *   several entries, the last one wins.
 * - Settings of an extension that is not loaded yet are excluded, because they may be superuser-only.
 */
const DEFAULT_VALUES_SQL = `SELECT pg_catalog.json_object_agg(name, pg_catalog.json_build_array(value, is_given, is_custom, is_from_client) ORDER BY of_role, of_database) FROM (
  SELECT pg_catalog.lower(s.name), s.reset_val, s.source OPERATOR(pg_catalog.=) ANY ('{global,database,user,database user}'::pg_catalog.text[]), false, s.source OPERATOR(pg_catalog.=) 'client', false, false
    FROM pg_catalog.pg_settings AS s
    WHERE s.context OPERATOR(pg_catalog.=) 'user' AND s.name OPERATOR(pg_catalog.!~) '^(transaction_(isolation|read_only|deferrable)$|role$|seed$|session_authorization$)'
  UNION ALL SELECT 'role', r, r OPERATOR(pg_catalog.<>) 'none', false, false, false, false FROM pg_catalog.current_setting('role') AS r
  UNION ALL SELECT n, pg_catalog.substr(c, pg_catalog.length(n) OPERATOR(pg_catalog.+) 2), true, true, false, s.setrole OPERATOR(pg_catalog.<>) 0, s.setdatabase OPERATOR(pg_catalog.<>) 0
    FROM (${ROLE_SETTINGS_SQL}) AS s, pg_catalog.unnest(s.setconfig) AS c, pg_catalog.lower(pg_catalog.split_part(c, '=', 1) COLLATE pg_catalog."C") AS n
    WHERE n OPERATOR(pg_catalog.~~) '%.%' AND n OPERATOR(pg_catalog.!~~) 'understudy.%'
      AND NOT EXISTS (SELECT FROM pg_catalog.pg_settings AS listed WHERE pg_catalog.lower(listed.name) OPERATOR(pg_catalog.=) n)
      AND NOT EXISTS (SELECT FROM pg_catalog.pg_extension AS e WHERE e.extname OPERATOR(pg_catalog.=) pg_catalog.split_part(n, '.', 1))
  ) AS found (name, value, is_given, is_custom, is_from_client, of_role, of_database)`;

/** Selects the login's ALTER ROLE … SET and ALTER DATABASE … SET values by name. The last entry of a name wins. */
const GIVEN_VALUES_SQL = `SELECT pg_catalog.json_object_agg(n, pg_catalog.substr(c, pg_catalog.length(n) OPERATOR(pg_catalog.+) 2)
    ORDER BY s.setrole OPERATOR(pg_catalog.<>) 0, s.setdatabase OPERATOR(pg_catalog.<>) 0)
  FROM (${ROLE_SETTINGS_SQL}) AS s, pg_catalog.unnest(s.setconfig) AS c, pg_catalog.lower(pg_catalog.split_part(c, '=', 1) COLLATE pg_catalog."C") AS n`;

/** The router's own settings, and those for superusers that concern only logs, statistics, speed and limits. */
const WITHOUT_EFFECT_ON_RESULTS =
  /^(?:(?:log|track|debug|trace|wal)_|(?:understudy|auto_explain|pg_stat_statements|pgaudit)\.|(?:backtrace_functions|commit_delay|compute_query_id|deadlock_timeout|lc_messages|max_stack_depth|temp_file_limit|update_process_title)$)/;

/** Thrown when a default cannot be restored on a new connection. With this code, the login counts as revoked. */
export class DefaultChangedError extends LoginRefused {
  constructor(name: string) {
    const message = `terminating connection because the default of "${name}" has changed since its login`;
    super({ severity: 'FATAL', code: '55000', message });
  }
}

/** Thrown when the database name that a client logged in to now refers to a different database. */
export class DatabaseReplacedError extends LoginRefused {
  constructor() {
    super({
      severity: 'FATAL',
      code: '3D000',
      message: 'terminating connection because its database was dropped or renamed',
    });
  }
}

/**
 * Default values by setting name. `isGiven` is true if the value comes from ALTER ROLE or ALTER DATABASE. `isCustom` is
 * true for a custom setting, which pg_settings does not list. `isFromClient` is true for a startup parameter.
 */
type DefaultValues = Readonly<
  Record<string, readonly [value: string | null, isGiven: boolean, isCustom?: boolean, isFromClient?: boolean]>
>;

/** Values of the primary's configuration, and when they were read (monotonic clock). */
export interface ConfiguredSettings {
  readonly values: Readonly<Record<string, string>>;
  readonly readAtMs: number;
}

interface Defaults {
  /** The settings that the router can restore with SET. */
  readonly values: DefaultValues;
  /** All values of ALTER ROLE … SET and ALTER DATABASE … SET. */
  readonly given: Readonly<Record<string, string>>;
}

interface VersionedDefaults extends Defaults {
  readonly readAtMs: number;
  readonly version: string | null;
}

/**
 * Remembers the default settings found on the first connection of a pool user (a group of clients with equivalent
 * logins), and computes the overrides that restore them.
 *
 * A client connected directly to PostgreSQL keeps its defaults after ALTER ROLE … SET or ALTER DATABASE … SET. Pooled
 * connections opened after such a change have the new defaults, so they need the overrides to behave the same way.
 */
export class LoginDefaults {
  #original: VersionedDefaults | null = null;
  #overrides: SettingValueMap = SettingValueMap.EMPTY;
  #latest: VersionedDefaults | null = null;
  readonly #parent: LoginDefaults | null;
  /** True if a refused connection, or one of a derived pool (see the constructor), had other defaults. */
  #hasFoundChange = false;
  #hasCachedSequences = false;
  /** By version of the defaults, a hash of the role that the first connection with that version got. */
  readonly #roles = new Map<string | null, string | null>();

  /**
   * @param parent Passed only for a derived pool, which is a pool whose connections log in with one client's own
   *   settings. `parent` holds the defaults of that client's original login. When the derived pool finds changed
   *   defaults, it updates the overrides of `parent`.
   */
  constructor(parent: LoginDefaults | null = null) {
    this.#parent = parent;
  }

  /** False until a connection has read the defaults. */
  get areKnown(): boolean {
    return this.#original !== null;
  }

  /** True if the newest connection found a sequence with a CACHE in the database. */
  get hasCachedSequences(): boolean {
    return this.#hasCachedSequences;
  }

  /** Settings to apply to connections opened after a change, to restore the original defaults. */
  get overrides(): SettingValueMap {
    return this.#overrides;
  }

  /**
   * True if some connections have defaults that differ from those of the first connection. `overrides` cannot undo
   * every such difference.
   */
  get haveChanged(): boolean {
    return this.#hasFoundChange || this.#latest?.version !== this.#original?.version;
  }

  /**
   * Returns the default of a setting for this user's clients, or null if no connection could read it. A newer value of
   * the cluster applies unless the login, the role or the database has its own.
   */
  getValue(name: string, configured: ConfiguredSettings): string | null {
    const found = this.#original?.values[name];
    if (found === undefined) return null;
    const isCurrent = found[1] || found[3] || this.#original!.readAtMs > configured.readAtMs;
    return isCurrent ? found[0] : (configured.values[name] ?? found[0]);
  }

  /**
   * Reads the defaults of a newly opened connection, and updates `overrides` if the defaults have changed. Adds the
   * settings that come from ALTER ROLE or ALTER DATABASE to the connection's `loginSettingNames`.
   *
   * @param expectedDatabaseOid OID of the database that the pool's clients logged in to, or '' if unknown.
   * @param hasOwnRole True if the connection's startup message has set the role.
   * @throws DatabaseReplacedError, DefaultChangedError, the server's error, or the error that closed the connection.
   */
  async readFromConnection(
    connection: BackendConnection,
    expectedDatabaseOid: string,
    hasOwnRole: boolean,
  ): Promise<void> {
    void queryInBackground(connection, LOAD_PGVECTOR_SQL);
    const [[version = null, databaseOid, role = null, hasCache, ...connectionInfo] = []] =
      await connection.query(DEFAULTS_VERSION_SQL);
    if (expectedDatabaseOid !== '' && databaseOid !== expectedDatabaseOid) throw new DatabaseReplacedError();
    if (!hasOwnRole) (this.#parent ?? this).#requireSameRole(version, role);
    // Record the connection's network path (direct, or through a proxy or NAT) right away. If the connection is lost
    // during its first commit, the router uses the path to decide whether all of the backend's output has arrived.
    recordAddressAndServerRunId(connection, connectionInfo);
    this.#hasCachedSequences = hasCache === 't';
    const knownDefaults = [this.#original, this.#latest].find(defaults => defaults?.version === version);
    const { values } = knownDefaults ?? (await this.#loadDefaults(connection, version));
    for (const [name, [, isGiven]] of Object.entries(values)) if (isGiven) connection.recordLoginDefault(name);
  }

  async #loadDefaults(connection: BackendConnection, version: string | null): Promise<VersionedDefaults> {
    const [row] = await connection.query(
      `SELECT ${[DEFAULT_VALUES_SQL, GIVEN_VALUES_SQL].map(sql => hexEncodeSqlExpression(sql))}`,
    );
    const [values, given] = [0, 1].map(column => JSON.parse(decodeHexText(row?.[column]) ?? '{}'));
    (this.#parent ?? this).#requireRestorable({ values, given });
    this.#latest = { version, values, given, readAtMs: connection.openedAtMs };
    this.#original ??= this.#latest;
    // Keep the earlier overrides, because connections opened between two changes may still exist.
    this.#overrides = this.#overrides.with(diffLoginDefaults(this.#original.values, values));
    if (this.#parent !== null) this.#parent.#onDerivedPoolDefaults(this.#latest);
    return this.#latest;
  }

  /** A login skips `ALTER ROLE … SET role` without the membership, so the same defaults can give another role. */
  #requireSameRole(version: string | null, role: string | null): void {
    if (!this.#roles.has(version)) this.#roles.set(version, role);
    if (this.#roles.get(version) === role) return;
    this.#hasFoundChange = true;
    throw new DefaultChangedError('role');
  }

  #requireRestorable(current: Defaults): void {
    const name = this.#original && findUnrestorableDefault(this.#original, current);
    if (!name) return;
    this.#hasFoundChange = true;
    throw new DefaultChangedError(name);
  }

  #onDerivedPoolDefaults({ version, values }: VersionedDefaults): void {
    if (this.#original === null || this.#original.version === version) return;
    this.#hasFoundChange = true;
    // Always treat DateStyle as given by ALTER ROLE or ALTER DATABASE. DateStyle has two components, the output format
    // and the field order, and the client may have specified only one. The other then comes from the role's or
    // database's default, although pg_settings.source does not show that.
    const current: DefaultValues = { ...values, datestyle: [values['datestyle']?.[0] ?? null, true] };
    this.#overrides = this.#overrides.with(diffLoginDefaults(this.#original.values, current));
  }
}

/** Returns a setting whose default has changed, may change a result, and is not covered by `diffLoginDefaults`. */
export function findUnrestorableDefault(original: Defaults, current: Defaults): string | undefined {
  const canRestore = (name: string): boolean =>
    name !== 'local_preload_libraries' && (name in original.values || current.values[name]?.[2] === true);
  return Object.keys({ ...original.given, ...current.given }).find(
    name => original.given[name] !== current.given[name] && !canRestore(name) && !WITHOUT_EFFECT_ON_RESULTS.test(name),
  );
}

/** Returns the settings that restore the `original` defaults on a connection whose defaults are `current`. */
export function diffLoginDefaults(original: DefaultValues, current: DefaultValues): ReadonlyMap<string, string> {
  const overrides = new Map<string, string>();
  for (const [name, [value, wasGiven]] of Object.entries(original)) {
    // A custom setting disappears when its default is removed.
    const [currentValue, isGiven] = current[name] ?? [name.includes('.') ? null : value, false];
    if (value !== null && currentValue !== value && (wasGiven || isGiven)) overrides.set(name, value);
  }
  // A custom setting that was added after the original login cannot be removed from the connection, so set it to ''.
  for (const [name, [, , isCustom]] of Object.entries(current))
    if (isCustom && !(name in original)) overrides.set(name, '');
  return overrides;
}
