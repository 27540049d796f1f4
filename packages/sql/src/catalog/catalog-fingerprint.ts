// Finds the parts of a database's catalog that have changed.
//
// PostgreSQL keeps no log of catalog changes that an ordinary role can read. The catalog is therefore divided into
// parts, and one query returns a hash of each. Most parts are ranges of OIDs: a range holds the relations, functions
// and types with those OIDs, and everything that belongs to them, such as a table's policies and triggers.

import { PARSER_SETTINGS } from '../builtins/parser-settings.ts';

/** The lowest OID of an object that was created after initdb (FirstNormalObjectId in access/transam.h). */
export const FIRST_NORMAL_OID = 16384;
const OIDS_PER_RANGE = 1024;
/** A query reads adjacent ranges until they have this many catalog rows, which keeps its result small. */
const MAX_ROWS_PER_SPAN = 2_000;

/** Returns the number of the part that holds an object. All built-in objects are in one range. */
export const getOidRange = (oid: number): number => Math.floor(Math.max(oid, FIRST_NORMAL_OID - 1) / OIDS_PER_RANGE);
export const BUILTIN_RANGE: number = getOidRange(0);
/** The part with operators, casts, operator classes, event triggers and the existence of rules. */
export const GLOBAL_PART = -1;
/** The part with schemas, roles and databases. */
export const ACCESS_PART = -2;
/**
 * Enum labels and the settings that affect parsing. Nothing is read for this part. It exists because prepared
 * statements hold constants that were parsed before the change.
 */
const CONSTANTS_PART = -3;
/** The versions of extensions. Nothing is read for this part, but a backend keeps the library that it has loaded. */
export const EXTENSIONS_PART = -4;
/** Text search configurations and access methods. Nothing is read, but a login's settings may name one. */
export const SETTING_OBJECTS_PART = -5;

/** The number of catalog rows in each part and their hash, in ascending order of parts. */
export type CatalogFingerprint = ReadonlyMap<number, { readonly rowCount: number; readonly hash: string }>;
export type FingerprintRow = readonly [part: number, rowCount: number, hash: string];

const version = (id = 'oid', xmin = 'xmin'): string => `hashint8extended(${xmin}::text::int8, ${id}::int8)`;
const content = (columns: string): string => `hashtextextended(concat_ws(' ', ${columns}), 0)`;
/**
 * True for a row of pg_class if one plan suits every lookup by a unique key. Partitions and policies make the plan
 * depend on values, and a small table gets a sequential scan, which would stay in use while the table grows.
 */
export const HAS_LOOKUP_KEYS = "relkind = 'r' AND reltuples >= 1000 AND NOT relhassubclass AND NOT relrowsecurity";

/** A subquery for the unique keys of a row of pg_class: a JSON array of arrays of column names, or NULL. */
export const LOOKUP_KEYS = `(SELECT json_agg(ARRAY(
    SELECT attname FROM pg_attribute WHERE attrelid = indrelid AND attnum = ANY(indkey[0:indnkeyatts - 1]) ORDER BY attname) ORDER BY indexrelid)
  FROM pg_index WHERE indrelid = pg_class.oid AND indisunique AND indisvalid AND indpred IS NULL AND indexprs IS NULL)`;

/**
 * Finds temporary relations through their schemas, which saves a scan of pg_class. The casts keep the planner from
 * using the index on `classid`, which would visit every relation.
 */
const TEMPORARY_RELATIONS = `SELECT unnest(ARRAY(SELECT objid FROM pg_depend
    WHERE refclassid = n.tableoid AND refobjid = n.oid AND classid::int8 = 'pg_class'::regclass::int8)) AS objid
  FROM pg_namespace n WHERE nspname ~ '^pg_temp_'`;

const PARSER_SETTING_VALUES = [...PARSER_SETTINGS].map(name => `current_setting('${name}')`).join(', ');

/**
 * Returns a text that stays the same on one connection while no transaction that wrote has ended and no parser setting
 * has changed. The fingerprint then cannot have changed either. Returns NULL on a replica, whose snapshots do not list
 * the running transactions (GetSnapshotData in procarray.c).
 */
export const CATALOG_ACTIVITY_QUERY: string = `SELECT CASE WHEN NOT pg_is_in_recovery() THEN concat_ws(' ', pg_current_snapshot(), ${PARSER_SETTING_VALUES}) END`;

/**
 * Returns the {@link FingerprintRow}s as JSON. Every catalog row that the queries in queries.ts depend on must count
 * towards the part for which they read it, because a part is read again only if its hash changes.
 *
 * For relations, the relevant columns are hashed instead of the row version (xmin), because every TRUNCATE creates a
 * new version of the pg_class row. Temporary relations are excluded: they change constantly, and are never read.
 */
export const CATALOG_FINGERPRINT_QUERY: string = `WITH of_relations (owner, hash) AS (
    SELECT unnest(CASE ev_type WHEN '1' THEN ARRAY[ev_class] ELSE ARRAY[ev_class, 0] END), ${version()} FROM pg_rewrite WHERE oid >= 16384
    UNION ALL SELECT polrelid, ${version()} FROM pg_policy
    UNION ALL SELECT tgrelid, ${version()} FROM pg_trigger
    UNION ALL SELECT adrelid, ${version()} FROM pg_attrdef
    UNION ALL SELECT inhparent, ${version('inhrelid')} FROM pg_inherits
    UNION ALL SELECT conrelid, ${version()} FROM pg_constraint WHERE conrelid >= 16384 AND contype IN ('c', 'f', 'x')
    UNION ALL SELECT coalesce(indrelid, objid), ${version('refobjid', 'd.xmin')} FROM pg_depend d LEFT JOIN pg_index ON indexrelid = objid
      WHERE refclassid IN ('pg_proc'::regclass, 'pg_operator'::regclass, 'pg_type'::regclass) AND refobjid >= 16384 AND classid = 'pg_class'::regclass
  ), owned (owner, hash) AS (
    SELECT * FROM of_relations WHERE NOT EXISTS (SELECT FROM (${TEMPORARY_RELATIONS}) temporary WHERE objid = owner)
    UNION ALL SELECT oid, hashnameextended(relname, hashoidextended(relnamespace, (oid::int8 << 8) + relpersistence::int + (relam::int8 << 40)))
        # CASE WHEN ${HAS_LOOKUP_KEYS} THEN ${content(`oid, ${LOOKUP_KEYS}`)} ELSE 0 END
      FROM pg_class WHERE oid >= 16384 AND relkind NOT IN ('i', 'I', 't') AND relpersistence <> 't'
    UNION ALL SELECT oid, ${version()} FROM pg_proc WHERE oid >= 16384
    UNION ALL SELECT objid, 1 FROM pg_depend WHERE refclassid = 'pg_extension'::regclass AND classid = 'pg_proc'::regclass
    UNION ALL SELECT oid, ${version()} FROM pg_type WHERE oid >= 16384 AND typtype <> 'c' AND (typtype <> 'b' OR typelem = 0 OR typarray <> 0)
    UNION ALL SELECT contypid, ${version()} FROM pg_constraint WHERE contypid >= 16384
    UNION ALL SELECT 1, 0
  ), parts (part, hash) AS (
    SELECT CASE owner WHEN 0 THEN ${GLOBAL_PART} ELSE greatest(owner::int8, ${FIRST_NORMAL_OID - 1}) / ${OIDS_PER_RANGE} END, hash FROM owned
    UNION ALL SELECT ${GLOBAL_PART}, hash FROM (SELECT 0::int8 AS hash
      UNION ALL SELECT ${version()} FROM pg_operator WHERE oid >= 16384
      UNION ALL SELECT ${content('oid, xmin, ARRAY(SELECT xmin FROM pg_type WHERE oid IN (castsource, casttarget) ORDER BY oid)')} FROM pg_cast WHERE oid >= 16384
      UNION ALL SELECT ${version()} FROM pg_amproc WHERE oid >= 16384
      UNION ALL SELECT ${version()} FROM pg_amop WHERE oid >= 16384
      UNION ALL SELECT ${version()} FROM pg_event_trigger) global
    UNION ALL SELECT ${ACCESS_PART}, hash FROM (SELECT ${version()} AS hash FROM pg_namespace WHERE nspname !~ '^pg_(toast|temp)'
      UNION ALL SELECT ${content('oid, rolname, rolsuper')} FROM pg_roles
      UNION ALL SELECT ${content('member, roleid')} FROM pg_auth_members
      UNION ALL SELECT ${content('datdba')} FROM pg_database WHERE datname = current_database()) access
    UNION ALL SELECT ${CONSTANTS_PART}, ${version()} FROM pg_enum
    UNION ALL SELECT ${EXTENSIONS_PART}, ${content('oid, extversion')} FROM pg_extension
    UNION ALL SELECT ${SETTING_OBJECTS_PART}, ${version()} FROM pg_ts_config WHERE oid >= 16384
    UNION ALL SELECT ${SETTING_OBJECTS_PART}, ${version()} FROM pg_am WHERE oid >= 16384
    UNION ALL SELECT ${CONSTANTS_PART}, ${content(PARSER_SETTING_VALUES)})
  SELECT json_agg(json_build_array(part, count, sum::text) ORDER BY part)
  FROM (SELECT part, count(*), sum(hash) FROM parts GROUP BY part) sums`;

/** Returns the parts that were added, changed or removed. */
export function findChangedParts(before: CatalogFingerprint, after: CatalogFingerprint): ReadonlySet<number> {
  const changed = new Set<number>();
  for (const [part, { hash }] of after) if (before.get(part)?.hash !== hash) changed.add(part);
  for (const part of before.keys()) if (!after.has(part)) changed.add(part);
  return changed;
}

/** The OIDs from `first` to `last`, inclusive. */
export interface OidSpan {
  first: number;
  last: number;
}

/** Returns the spans to read, one query each. They cover the changed ranges that still exist, and no unchanged one. */
export function planOidSpans(fingerprint: CatalogFingerprint, changed: ReadonlySet<number>): readonly OidSpan[] {
  const spans: OidSpan[] = [];
  let open: OidSpan | null = null;
  let openRowCount = 0;
  for (const [range, { rowCount }] of fingerprint) {
    const isWanted = range >= 0 && changed.has(range);
    if (!isWanted || openRowCount + rowCount > MAX_ROWS_PER_SPAN) open = null;
    if (!isWanted) continue;
    if (open === null) {
      open = { first: range === BUILTIN_RANGE ? 1 : range * OIDS_PER_RANGE, last: 0 };
      openRowCount = 0;
      spans.push(open);
    }
    open.last = (range + 1) * OIDS_PER_RANGE - 1;
    openRowCount += rowCount;
  }
  return spans;
}

const sumOfChanges = (prefix: string): string =>
  `pg_catalog.sum(pg_catalog.${prefix}_tuples_inserted(oid) OPERATOR(pg_catalog.+) pg_catalog.${prefix}_tuples_updated(oid)
    OPERATOR(pg_catalog.+) pg_catalog.${prefix}_tuples_deleted(oid))`;

/**
 * Returns a text that counts the changed rows of the system catalogs, including all changes by this backend. Returns
 * NULL if the backend has changes that it has not added to the shared statistics yet, and if those cannot tell: before
 * PostgreSQL 15, a collector adds them later. A backend whose result equals an earlier one of any backend has therefore
 * changed no definition since. Source: pgstat_report_stat in src/backend/utils/activity/pgstat.c.
 *
 * The query runs under a client's settings. Its cost does not depend on the number of objects. It leaves out
 * pg_largeobject, pg_statistic, pg_largeobject_metadata and pg_statistic_ext_data, which hold no definitions.
 */
export const CATALOG_CHANGE_COUNT_QUERY: string = `SELECT CASE WHEN pg_catalog.current_setting('track_counts')::pg_catalog.bool
    AND pg_catalog.current_setting('server_version_num')::pg_catalog.int4 OPERATOR(pg_catalog.>=) 150000
    AND (${sumOfChanges('pg_stat_get_xact')}) OPERATOR(pg_catalog.=) 0
  THEN pg_catalog.concat_ws(' ', ${sumOfChanges('pg_stat_get')},
    extract(epoch FROM pg_catalog.pg_stat_get_bgwriter_stat_reset_time()),
    (SELECT pg_catalog.concat_ws(' ', d.oid, extract(epoch FROM pg_catalog.pg_stat_get_db_stat_reset_time(d.oid)))
      FROM pg_catalog.pg_database d WHERE datname OPERATOR(pg_catalog.=) pg_catalog.current_database())) END
  FROM pg_catalog.pg_class WHERE oid OPERATOR(pg_catalog.<) '10000' AND relkind OPERATOR(pg_catalog.=) 'r'
    AND oid OPERATOR(pg_catalog.<>) ALL ('{2613,2619,2995,3429}')`;
