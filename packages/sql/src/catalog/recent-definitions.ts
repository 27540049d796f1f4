// The queries with which a backend shows whether the definitions behind its statements are newer than a copy of the
// catalog. The two lookups read catalog rows. A sentinel reads none, and shows whether the lookups are needed again.

import { toUtf8 } from '../syntax/utf8.ts';
import { FIRST_NORMAL_OID } from './catalog-fingerprint.ts';
import type { CatalogIndex } from './catalog-index.ts';

/** The relations that a statement can reach. They are looked up by name, because a migration may have replaced them. */
export interface DefinitionNames {
  readonly relations: readonly string[];
  /** The relations whose name very many schemas have. They are looked up in the search path. */
  readonly commonRelations: readonly string[];
  /** The OIDs of such relations, if the statements reach only a few of them. */
  readonly commonOids: readonly string[];
  /** The OIDs of `relations`. Another relation with such a name has taken it from one of them, or hides it. */
  readonly oids: readonly string[];
  /** True if triggers, defaults and constraints may run. */
  readonly hasWrites: boolean;
  /** Null if a sentinel would have to depend on too many relations. */
  readonly sentinelSql: string | null;
}

/** These limits bound the cost of the queries. */
const MAX_NAMESAKES = 16;
export const MAX_CHECKED_RELATIONS = 2_000;
const MAX_RESOLVED_NAMES = 3;

const decodeText = (hex: string): string => `pg_catalog.convert_from(pg_catalog.decode(${hex}, 'hex'), 'UTF8')`;
const resolveName = (name: string): string => `pg_catalog.to_regclass(pg_catalog.quote_ident(${name}))::pg_catalog.oid`;

/** The scans of pg_proc_proname_args_nsp_index by this backend. */
const FUNCTION_SCANS = "pg_catalog.pg_stat_get_xact_numscans('2691')";

/**
 * Builds a query that is prepared once on a backend, and returns two values.
 *
 * The first stays the same until one of the relations changes, or another takes its name. The parser evaluates 'now',
 * and parses the query again when a relation among its constants is invalidated (PlanCacheRelCallback in plancache.c).
 *
 * The second is true if no function has changed since the backend's last sentinel. Any change discards all cached lists
 * of functions (CatCacheInvalidate in catcache.c), so that the next search for a name scans the index.
 */
const buildSentinelSql = (oids: readonly string[], names: readonly string[]): string =>
  `SELECT pg_catalog.concat(pg_catalog.encode(pg_catalog.timestamptz_send('now'), 'hex'),
    ${names.map(name => `${resolveName(decodeText(`'${toUtf8(name).toHex()}'`))}, `).join('')}
    pg_catalog.num_nulls(ARRAY[${oids.map(oid => `'${oid}'`)}]::pg_catalog.regclass[])),
  pg_catalog.current_setting('track_counts')::pg_catalog.bool AND ${FUNCTION_SCANS} OPERATOR(pg_catalog.=)
    CASE WHEN pg_catalog.to_regproc('pg_catalog.understudy_sentinel') IS NULL THEN ${FUNCTION_SCANS} END`;

/** The sentinel of statements whose relations have none. */
export const FUNCTION_SENTINEL_SQL: string = buildSentinelSql([], []);

/**
 * Returns the names of the objects with these IDs, which are ordered by their distance from the statement. Returns null
 * if all are built in, unless the statement `runsCode` anyway.
 */
export function collectDefinitionNames(
  index: CatalogIndex,
  ids: Iterable<string>,
  runsCode: boolean,
): DefinitionNames | null {
  const oidsByName = new Map<string, Set<string>>();
  let [hasWrites, isOwn] = [false, runsCode];
  for (const id of ids) {
    const object = index.findObject(id);
    if (object === undefined || Number(id.slice(1)) < FIRST_NORMAL_OID) continue;
    isOwn = true;
    hasWrites ||= id.startsWith('w');
    if (index.relations.get(object.id) !== undefined) oidsByName.getOrInsert(object.name, new Set()).add(id.slice(1));
  }
  if (!isOwn) return null;
  const names = [...oidsByName.keys()].slice(0, MAX_CHECKED_RELATIONS);
  const listOids = (name: string): string[] => [...oidsByName.get(name)!];
  const isCommon = (name: string): boolean => index.relations.named(name).length > MAX_NAMESAKES;
  const hasFewOids = (name: string): boolean => oidsByName.get(name)!.size <= MAX_NAMESAKES;
  const commonRelations = names.filter(isCommon);
  const relations = names.filter(name => !isCommon(name));
  return {
    relations,
    oids: relations.flatMap(name => index.relations.named(name).map(({ id }) => id.slice(1))),
    commonRelations,
    commonOids: commonRelations.filter(hasFewOids).flatMap(listOids),
    hasWrites,
    // A lookup for reads would not justify the sentinel of a write, so the comment tells them apart.
    sentinelSql: names.every(hasFewOids)
      ? `${buildSentinelSql(names.flatMap(listOids), names.slice(0, MAX_RESOLVED_NAMES))} -- ${hasWrites ? 'write' : 'read'}`
      : null,
  };
}

/** Selects the IDs in the column `x` that do not precede `$1`. */
const selectRecent = (rows: string): string => `SELECT x FROM (${rows}) definitions
  WHERE pg_catalog.age(x) OPERATOR(pg_catalog.<=) pg_catalog.age($1::pg_catalog.xid) AND pg_catalog.age(x) OPERATOR(pg_catalog.>=) 0`;

/** Returns the IDs of the transactions, from `$1` on, that have written a function which is not temporary. */
export const RECENT_FUNCTIONS_SQL: string = selectRecent(
  `SELECT xmin x FROM pg_catalog.pg_proc WHERE oid OPERATOR(pg_catalog.>=) '${FIRST_NORMAL_OID}'
    AND NOT pg_catalog.pg_is_other_temp_schema(pronamespace)
    AND NOT pronamespace OPERATOR(pg_catalog.=) pg_catalog.pg_my_temp_schema()`,
);

/** `key` is equal for equal texts. `$1` is a transaction ID, and `parameters` are the further ones. */
export interface RecentRelationsQuery {
  readonly key: string;
  readonly buildSql: () => string;
  readonly parameters: readonly string[];
}

/** The OIDs of pg_rewrite and pg_policy, and of pg_class, pg_attrdef, pg_constraint and pg_trigger. */
const [CLASSES_OF_READS, CLASSES_OF_WRITES] = ['2618,3256', '1259,2604,2606,2620'];
const LISTS = ['relations', 'commonRelations', 'commonOids'] as const;

/**
 * A policy, a view's rule, a partition, a trigger, a default and a constraint each have a row in pg_depend that ties
 * them to their relation, and every change writes that row anew (deleteDependencyRecordsFor in pg_depend.c).
 * `OFFSET 0` forces a lookup in the index for each name.
 */
function buildLookup(list: (typeof LISTS)[number], parameter: number, hasWrites: boolean): string {
  // The subquery hides the array's length, so that the server keeps one plan.
  const names = `pg_catalog.unnest((SELECT ${decodeText(`$${parameter}`)}::pg_catalog.${list === 'commonOids' ? 'oid' : 'name'}[])) n`;
  const isNamed = {
    relations: `relname OPERATOR(pg_catalog.=) n`,
    commonRelations: `oid OPERATOR(pg_catalog.=) ${resolveName('n')}`,
    commonOids: `oid OPERATOR(pg_catalog.=) n`,
  }[list];
  return `SELECT d.x FROM ${names},
    LATERAL (SELECT oid FROM pg_catalog.pg_class WHERE ${isNamed} ${hasWrites ? '' : 'AND (relhasrules OR relrowsecurity)'} OFFSET 0) c,
    LATERAL (SELECT xmin x FROM pg_catalog.pg_depend WHERE refclassid OPERATOR(pg_catalog.=) '1259' AND refobjid OPERATOR(pg_catalog.=) c.oid
      AND deptype OPERATOR(pg_catalog.<>) 'n' AND classid::pg_catalog.int8 OPERATOR(pg_catalog.=) ANY ('{${CLASSES_OF_READS}${hasWrites ? `,${CLASSES_OF_WRITES}` : ''}}'::pg_catalog.int8[]) OFFSET 0) d`;
}

/** Selects the relations that have one of the names in `$2`, but none of the OIDs in this parameter. */
const buildRenameLookup = (parameter: number): string =>
  `SELECT c.x FROM pg_catalog.unnest((SELECT ${decodeText('$2')}::pg_catalog.name[])) n,
    LATERAL (SELECT xmin x FROM pg_catalog.pg_class WHERE relname OPERATOR(pg_catalog.=) n AND relkind OPERATOR(pg_catalog.=) ANY ('{r,p,v}')
      AND relpersistence OPERATOR(pg_catalog.<>) 't'
      AND NOT oid OPERATOR(pg_catalog.=) ANY ((SELECT ${decodeText(`$${parameter}`)})::pg_catalog.oid[]) OFFSET 0) c`;

/** Any change to a schema or an operator invalidates all prepared statements, and so every sentinel. */
const SCHEMAS_AND_OPERATORS = `SELECT xmin x FROM pg_catalog.pg_namespace WHERE NOT pg_catalog.starts_with(nspname, 'pg_')
  UNION ALL SELECT xmin FROM pg_catalog.pg_operator WHERE oid OPERATOR(pg_catalog.>=) '${FIRST_NORMAL_OID}'`;

/** The result is hexadecimal, because the backend may have any client encoding. */
function formatArray(values: readonly string[]): string {
  const elements = [...new Set(values)].map(value => `"${value.replaceAll(/["\\]/g, '\\$&')}"`);
  return toUtf8(`{${elements}}`).toHex();
}

/**
 * Plans the query for the IDs of the transactions, from `$1` on, that have written a definition of these relations, a
 * schema or an operator. The last two are left out without a sentinel, because the query then follows each transaction.
 */
export function planRecentRelationsQuery(all: readonly DefinitionNames[]): RecentRelationsQuery {
  const hasWrites = all.some(each => each.hasWrites);
  const hasSentinel = all.some(each => each.sentinelSql !== null);
  const lists = LISTS.filter(list => all.some(each => each[list].length > 0));
  const hasOids = lists[0] === 'relations';
  return {
    key: `${hasWrites ? 'w' : 'r'}${hasSentinel ? 's' : ''}${lists.map(list => LISTS.indexOf(list)).join('')}`,
    buildSql: () => {
      const lookups = lists.map((list, i) => buildLookup(list, i + 2, hasWrites));
      if (hasOids) lookups.push(buildRenameLookup(lists.length + 2));
      if (hasSentinel) lookups.push(SCHEMAS_AND_OPERATORS);
      return selectRecent(lookups.join(' UNION ALL '));
    },
    parameters: [...lists, ...(hasOids ? (['oids'] as const) : [])].map(list =>
      formatArray(all.flatMap(each => each[list])),
    ),
  };
}

/** Says which transactions' definitions a copy of the catalog has. IDs have 32 bits, as in the column `xmin`. */
export interface CatalogCoverage {
  /** The copy has the work of all transactions before this one. */
  readonly xmin: number;
  /** Later transactions whose work it has too. */
  readonly laterXids: ReadonlySet<number>;
}

const precedes = (a: number, b: number): boolean => ((a - b) | 0) < 0;

/**
 * Returns the coverage of a copy that was read after `snapshot`, a result of pg_current_snapshot(). A snapshot does not
 * list subtransactions, so a later ID counts only if it is among `committedXids`, which backends had shown before.
 */
export function findCoverage(snapshot: string, committedXids: Iterable<number>): CatalogCoverage {
  const [xmin = 0, xmax = 0, ...running] = snapshot.match(/\d+/g)!.map(id => Number(BigInt.asUintN(32, BigInt(id))));
  // A replica can show a commit before the primary does.
  const isVisible = (xid: number): boolean => precedes(xid, xmax) && !running.includes(xid);
  return { xmin, laterXids: new Set([...committedXids].filter(xid => !precedes(xid, xmin) && isVisible(xid))) };
}

export const isCovered = ({ xmin, laterXids }: CatalogCoverage, xid: number): boolean =>
  precedes(xid, xmin) || laterXids.has(xid);
