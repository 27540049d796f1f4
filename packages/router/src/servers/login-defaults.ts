import { asHex, fromHex, SettingsSet } from './settings-set.ts';
import type { ServerConnection } from './server-connection.ts';
import { LoginRefused } from './server-login.ts';
import { notePeer, PEER_COLUMNS } from './transaction-id.ts';

const DATABASE = '(SELECT d.oid FROM pg_catalog.pg_database AS d WHERE d.datname OPERATOR(pg_catalog.=) pg_catalog.current_database())';
/** What ALTER ROLE … SET and ALTER DATABASE … SET give to whoever logs in like this. */
const GIVEN = `SELECT * FROM pg_catalog.pg_db_role_setting AS s
  WHERE s.setdatabase OPERATOR(pg_catalog.=) ANY (ARRAY[0, ${DATABASE}])
    AND s.setrole OPERATOR(pg_catalog.=) ANY (ARRAY[0, (SELECT r.oid FROM pg_catalog.pg_roles AS r WHERE r.rolname OPERATOR(pg_catalog.=) SESSION_USER)])`;
/** Changes with that. */
const ASK_VERSION = `SELECT pg_catalog.hashtextextended(pg_catalog.json_agg(s ORDER BY s.setdatabase, s.setrole)::pg_catalog.text, 0), ${DATABASE}, ${PEER_COLUMNS}
  FROM (${GIVEN}) AS s`;
/**
 * Settings that any client can SET, as this login has found them, and whether ALTER ROLE or ALTER DATABASE has given them: others follow the configuration. Those of a transaction
 * and the like have no default of their own. The role and settings of an application's own are not in pg_settings; of the latter, what stands later counts more.
 * Those of an extension that is not loaded yet are left out: they may be a superuser's.
 */
const ASK_VALUES = `SELECT pg_catalog.json_object_agg(name, pg_catalog.json_build_array(value, is_given, is_custom) ORDER BY of_role, of_database) FROM (
  SELECT pg_catalog.lower(s.name), s.reset_val, s.source OPERATOR(pg_catalog.=) ANY ('{global,database,user,database user}'::pg_catalog.text[]), false, false, false
    FROM pg_catalog.pg_settings AS s
    WHERE s.context OPERATOR(pg_catalog.=) 'user' AND s.name !~ '^(transaction_(isolation|read_only|deferrable)$|role$|seed$|session_authorization$)'
  UNION ALL SELECT 'role', r, r OPERATOR(pg_catalog.<>) 'none', false, false, false FROM pg_catalog.current_setting('role') AS r
  UNION ALL SELECT n, pg_catalog.substr(c, pg_catalog.length(n) OPERATOR(pg_catalog.+) 2), true, true, s.setrole OPERATOR(pg_catalog.<>) 0, s.setdatabase OPERATOR(pg_catalog.<>) 0
    FROM (${GIVEN}) AS s, pg_catalog.unnest(s.setconfig) AS c, pg_catalog.lower(pg_catalog.split_part(c, '=', 1) COLLATE pg_catalog."C") AS n
    WHERE n OPERATOR(pg_catalog.~~) '%.%' AND n OPERATOR(pg_catalog.!~~) 'understudy.%'
      AND NOT EXISTS (SELECT FROM pg_catalog.pg_settings AS listed WHERE pg_catalog.lower(listed.name) OPERATOR(pg_catalog.=) n)
      AND NOT EXISTS (SELECT FROM pg_catalog.pg_extension AS e WHERE e.extname OPERATOR(pg_catalog.=) pg_catalog.split_part(n, '.', 1))
  ) AS found (name, value, is_given, is_custom, of_role, of_database)`;

/** The name of the database that a client has logged in to is another one's now. */
export class DatabaseReplaced extends LoginRefused {
  constructor() {
    super({ severity: 'FATAL', code: '3D000', message: 'terminating connection because its database was dropped or renamed' });
  }
}

type Values = Readonly<Record<string, readonly [value: string | null, isGiven: boolean, isCustom?: boolean]>>;

interface Found {
  readonly version: string | null;
  readonly values: Values;
}

/**
 * The defaults that a login found, for clients who stay connected while ALTER ROLE or ALTER DATABASE … SET changes them: on a server of their own they would keep them,
 * and a connection that is opened for them later has others.
 */
export class LoginDefaults {
  #first: Found | null = null;
  #restored: SettingsSet = SettingsSet.EMPTY;
  #judged: Found | null = null;
  readonly #shared: LoginDefaults | null;
  /** A connection of a pool of some client's own was given other defaults than the first. */
  #haveChangedElsewhere = false;

  /** `shared`: for connections that are logged in with a client's own settings, the defaults of the login that it came with. They are told of changes. */
  constructor(shared: LoginDefaults | null = null) {
    this.#shared = shared;
  }

  /** What connections that were opened since a change must be given to be as before it. */
  get restored(): SettingsSet {
    return this.#restored;
  }

  /** Some connections were given other defaults than the first, and not all of these can be set again. */
  get haveChanged(): boolean {
    return this.#haveChangedElsewhere || this.#judged?.version !== this.#first?.version;
  }

  /**
   * Looks at a connection that was just opened, and notes on it what its login was given. `database`: the OID that its clients have logged in to, or ''. Throws
   * DatabaseReplaced, what the server refuses, or what has become of the connection.
   */
  async compare(connection: ServerConnection, database: string): Promise<void> {
    const [[version = null, reached, ...peer] = []] = await connection.ask(ASK_VERSION);
    if (database !== '' && reached !== database) {
      connection.end();
      throw new DatabaseReplaced();
    }
    // If the connection is lost with its first commit, it must be known whether all has come that the server had said.
    notePeer(connection, peer);
    const known = [this.#first, this.#judged].find(found => found?.version === version);
    const { values } = known ?? (await this.#judge(connection, version));
    for (const [name, [, isGiven]] of Object.entries(values)) if (isGiven) connection.givenAtLogin.add(name);
  }

  async #judge(connection: ServerConnection, version: string | null): Promise<Found> {
    const values = JSON.parse(fromHex((await connection.ask(`SELECT ${asHex(ASK_VALUES)}`))[0]?.[0]) ?? '{}') as Values;
    this.#judged = { version, values };
    this.#first ??= this.#judged;
    // Connections from between two changes are still there.
    this.#restored = this.#restored.with(differences(this.#first.values, values));
    if (this.#shared !== null) this.#shared.#foundElsewhere(this.#judged);
    return this.#judged;
  }

  #foundElsewhere({ version, values }: Found): void {
    if (this.#first === null || this.#first.version === version) return;
    this.#haveChangedElsewhere = true;
    // A date style of the client's may name only a half: then the other one is given, though the source does not say so.
    const now: Values = { ...values, datestyle: [values['datestyle']?.[0] ?? null, true] };
    this.#restored = this.#restored.with(differences(this.#first.values, now));
  }
}

/** What is to be set where the second are found, to have the first. */
export function differences(first: Values, now: Values): ReadonlyMap<string, string> {
  const found = new Map<string, string>();
  for (const [name, [value, wasGiven]] of Object.entries(first)) {
    // A setting of an application's own is gone with its default.
    const [other, isGiven] = now[name] ?? [name.includes('.') ? null : value, false];
    if (value !== null && other !== value && (wasGiven || isGiven)) found.set(name, value);
  }
  // One that has come since cannot be made unknown again.
  for (const [name, [, , isCustom]] of Object.entries(now)) if (isCustom && !(name in first)) found.set(name, '');
  return found;
}
