// The query with which a backend shows whether the definitions behind its statements are newer than a copy of the
// catalog. It reads only those definitions, through indexes, so its cost does not depend on the size of the catalog.
//
// A policy, a view's rule, a trigger, a default and a constraint each have a row in pg_depend that ties them to their
// relation, and every change writes that row anew (deleteDependencyRecordsFor in pg_depend.c).

import { toUtf8 } from '../syntax/utf8.ts';
import { FIRST_NORMAL_OID } from './catalog-fingerprint.ts';
import type { CatalogIndex, NamedObject } from './catalog-index.ts';

/** The objects that statements can reach. They are looked up by name, because a migration may have replaced them. */
export interface DefinitionNames {
  readonly relations: readonly string[];
  /** The relations whose name very many schemas have. They are looked up in the search path. */
  readonly commonRelations: readonly string[];
  /** The OIDs of such relations, if the statements reach only a few of them. */
  readonly commonOids: readonly string[];
  readonly functions: readonly string[];
  /** True if triggers, defaults and constraints may run. */
  readonly hasWrites: boolean;
}

/** These limits bound the cost of the query for each transaction. */
const MAX_NAMESAKES = 16;
const MAX_RELATION_NAMES = 64;

/** Returns the names of the objects with these IDs, which are ordered by their distance from the statement. */
export function collectDefinitionNames(index: CatalogIndex, ids: Iterable<string>): DefinitionNames | null {
  const [oidsByName, functions] = [new Map<string, Set<string>>(), new Set<string>()];
  let hasWrites = false;
  for (const id of ids) {
    const object: NamedObject | undefined = index.findObject(id);
    if (object === undefined || Number(id.slice(1)) < FIRST_NORMAL_OID) continue;
    hasWrites ||= id.startsWith('w');
    if (index.functions.get(id) !== undefined) functions.add(object.name);
    else if (index.relations.get(object.id) !== undefined)
      oidsByName.getOrInsert(object.name, new Set()).add(id.slice(1));
  }
  if (oidsByName.size + functions.size === 0) return null;
  const names = [...oidsByName.keys()].slice(0, MAX_RELATION_NAMES);
  const isCommon = (name: string): boolean => index.relations.named(name).length > MAX_NAMESAKES;
  const commonRelations = names.filter(isCommon);
  return {
    relations: names.filter(name => !isCommon(name)),
    commonRelations,
    commonOids: commonRelations.flatMap(name => {
      const oids = oidsByName.get(name)!;
      return oids.size > MAX_NAMESAKES ? [] : [...oids];
    }),
    functions: [...functions],
    hasWrites,
  };
}

/** `key` is equal for equal texts. `$1` is a transaction ID, and `parameters` are the further ones. */
export interface RecentDefinitionsQuery {
  readonly key: string;
  readonly buildSql: () => string;
  readonly parameters: readonly string[];
}

const EQUALS = 'OPERATOR(pg_catalog.=)';
/** The OIDs of pg_rewrite and pg_policy, and of pg_attrdef, pg_constraint and pg_trigger. */
const [CLASSES_OF_READS, CLASSES_OF_WRITES] = ['2618,3256', '2604,2606,2620'];
const LISTS = ['relations', 'commonRelations', 'commonOids', 'functions'] as const;

/** `OFFSET 0` forces a lookup in the index for each name. */
function buildLookup(list: (typeof LISTS)[number], parameter: number, hasWrites: boolean): string {
  // The subquery hides the array's length, so that the server keeps one plan.
  const text = `pg_catalog.convert_from(pg_catalog.decode($${parameter}, 'hex'), 'UTF8')`;
  const names = `pg_catalog.unnest((SELECT ${text}::pg_catalog.${list === 'commonOids' ? 'oid' : 'name'}[])) n`;
  if (list === 'functions')
    return `SELECT p.x FROM ${names}, LATERAL (SELECT xmin x FROM pg_catalog.pg_proc WHERE proname ${EQUALS} n OFFSET 0) p`;
  const isNamed = {
    relations: `relname ${EQUALS} n`,
    commonRelations: `oid ${EQUALS} pg_catalog.to_regclass(pg_catalog.quote_ident(n))::pg_catalog.oid`,
    commonOids: `oid ${EQUALS} n`,
  }[list];
  return `SELECT d.x FROM ${names},
    LATERAL (SELECT oid FROM pg_catalog.pg_class WHERE ${isNamed} ${hasWrites ? '' : 'AND (relhasrules OR relrowsecurity)'} OFFSET 0) c,
    LATERAL (SELECT xmin x FROM pg_catalog.pg_depend WHERE refclassid ${EQUALS} '1259' AND refobjid ${EQUALS} c.oid
      AND deptype OPERATOR(pg_catalog.<>) 'n' AND classid::pg_catalog.int8 ${EQUALS} ANY ('{${CLASSES_OF_READS}${hasWrites ? `,${CLASSES_OF_WRITES}` : ''}}'::pg_catalog.int8[]) OFFSET 0) d`;
}

/** The result is hexadecimal, because the backend may have any client encoding. */
function formatArray(values: readonly string[]): string {
  const elements = [...new Set(values)].map(value => `"${value.replaceAll(/["\\]/g, '\\$&')}"`);
  return toUtf8(`{${elements}}`).toHex();
}

/** Plans the query for the IDs of the transactions, from `$1` on, that have written one of these definitions. */
export function planRecentDefinitionsQuery(all: readonly DefinitionNames[]): RecentDefinitionsQuery {
  const hasWrites = all.some(each => each.hasWrites);
  const lists = LISTS.filter(list => all.some(each => each[list].length > 0));
  return {
    key: `${hasWrites ? 'w' : 'r'}${lists.map(list => LISTS.indexOf(list)).join('')}`,
    buildSql:
      () => `SELECT x FROM (${lists.map((list, i) => buildLookup(list, i + 2, hasWrites)).join(' UNION ALL ')}) definitions
      WHERE pg_catalog.age(x) OPERATOR(pg_catalog.<=) pg_catalog.age($1::pg_catalog.xid) AND pg_catalog.age(x) OPERATOR(pg_catalog.>=) 0`,
    parameters: lists.map(list => formatArray(all.flatMap(each => each[list]))),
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
