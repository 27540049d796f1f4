import { asHex, fromHex, SettingsSet } from './settings-set.ts';
import type { ServerConnection } from './server-connection.ts';
import { notePeer, PEER_COLUMNS } from './transaction-id.ts';

/** Changes with what ALTER ROLE … SET and ALTER DATABASE … SET give to whoever logs in like this. */
const ASK_VERSION = `SELECT pg_catalog.hashtextextended(pg_catalog.json_agg(s ORDER BY s.setdatabase, s.setrole)::pg_catalog.text, 0), ${PEER_COLUMNS}
  FROM pg_catalog.pg_db_role_setting AS s
  WHERE s.setdatabase OPERATOR(pg_catalog.=) ANY (ARRAY[0, (SELECT d.oid FROM pg_catalog.pg_database AS d WHERE d.datname OPERATOR(pg_catalog.=) pg_catalog.current_database())])
    AND s.setrole OPERATOR(pg_catalog.=) ANY (ARRAY[0, (SELECT r.oid FROM pg_catalog.pg_roles AS r WHERE r.rolname OPERATOR(pg_catalog.=) SESSION_USER)])`;
/**
 * Settings that any client can SET, as this login has found them, and whether ALTER ROLE or ALTER DATABASE has given them: others follow the configuration. Those of a transaction, the role
 * and the like have no default of their own.
 */
const ASK_VALUES = `SELECT pg_catalog.json_object_agg(pg_catalog.lower(s.name),
    pg_catalog.json_build_array(s.reset_val, s.source OPERATOR(pg_catalog.=) ANY ('{global,database,user,database user}'::pg_catalog.text[])))
  FROM pg_catalog.pg_settings AS s
  WHERE s.context OPERATOR(pg_catalog.=) 'user' AND s.name !~ '^(transaction_(isolation|read_only|deferrable)$|role$|seed$|session_authorization$)'`;

type Values = Readonly<Record<string, readonly [value: string | null, isGiven: boolean]>>;

/**
 * The defaults that a login found, for clients who stay connected while ALTER ROLE or ALTER DATABASE … SET changes them: on a server of their own they would keep them,
 * and a connection that is opened for them later has others.
 */
export class LoginDefaults {
  #first: { readonly version: string | null; readonly values: Values } | null = null;
  #restored: SettingsSet = SettingsSet.EMPTY;
  #judged: string | null = null;

  /** What connections that were opened since a change must be given to be as before it. */
  get restored(): SettingsSet {
    return this.#restored;
  }

  /** Looks at a connection that was just opened. Throws what the server refuses, or what has become of the connection. */
  async compare(connection: ServerConnection): Promise<void> {
    const [[version = null, ...peer] = []] = await connection.ask(ASK_VERSION);
    // If the connection is lost with its first commit, it must be known whether all has come that the server had said.
    notePeer(connection, peer);
    if (this.#first !== null && (version === this.#first.version || version === this.#judged)) return;
    const values = JSON.parse(fromHex((await connection.ask(`SELECT ${asHex(ASK_VALUES)}`))[0]?.[0]) ?? '{}') as Values;
    this.#first ??= { version, values };
    this.#judged = version;
    this.#restored = SettingsSet.of(differences(this.#first.values, values));
  }
}

/** What is to be set where the second are found, to have the first. */
export function differences(first: Values, now: Values): ReadonlyMap<string, string> {
  const found = new Map<string, string>();
  for (const [name, [value, wasGiven]] of Object.entries(first)) {
    const [other, isGiven] = now[name] ?? [value, false];
    if (value !== null && other !== value && (wasGiven || isGiven)) found.set(name, value);
  }
  return found;
}
