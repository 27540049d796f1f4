// Interprets `--before`: parses the statement, and decides which suspects from the WAL it can mean.

import { foldIdentifier, truncateIdentifier } from '@understudy/sql';
import type { RemovalKind, SuspectedRemoval } from '../wal/index.ts';

export interface ObjectName {
  readonly schema: string | null;
  readonly name: string;
}

/** The search is for the first name. */
export interface RemovalStatement {
  readonly kind: RemovalKind;
  readonly names: readonly [ObjectName, ...ObjectName[]];
}

const IDENTIFIER = String.raw`"(?:[^"]|"")+"|[\w$\u{80}-\u{10ffff}]+`;
const NAME = String.raw`(?:(${IDENTIFIER})\s*\.\s*)?(${IDENTIFIER})`;
const ITEM = String.raw`(?:only\s+)?${NAME}(?:\s*\*)?`;
const STATEMENT = new RegExp(
  String.raw`^\s*(?:drop\s+(?<kind>table|schema|database)(?:\s+if\s+exists)?|truncate(?:\s+table)?)\s+(?<list>${ITEM}(?:\s*,\s*${ITEM})*)` +
    String.raw`(?:\s+(?:restart|continue)\s+identity)?(?:\s+(?:cascade|restrict)|(?:\s+with)?\s*\(\s*force\s*\))?\s*;?\s*$`,
  'iu',
);

/** Returns null unless the text drops tables, schemas or a database, or truncates tables. */
export function parseRemovalStatement(text: string): RemovalStatement | null {
  const { kind = 'truncate', list = '' } = STATEMENT.exec(text)?.groups ?? {};
  const [first, ...others] = [...list.matchAll(new RegExp(ITEM, 'giu'))].map(toObjectName);
  const isQualifiable = /^t/i.test(kind);
  if (first === undefined || (first.schema !== null && !isQualifiable) || /^table$/i.test(list)) return null;
  return { kind: kind.toLowerCase() as RemovalKind, names: [first, ...others] };
}

/** Parses a name such as `shop."Orders"`. Returns null for any other text. */
export function parseObjectName(text: string): ObjectName | null {
  const match = new RegExp(`^${NAME}$`, 'u').exec(text.trim());
  return match && toObjectName(match);
}

const toObjectName = ([, schema, name]: readonly (string | undefined)[]): ObjectName => ({
  schema: schema === undefined ? null : toName(schema),
  name: toName(name!),
});

function toName(identifier: string): string {
  const isQuoted = identifier.startsWith('"');
  return truncateIdentifier(isQuoted ? identifier.slice(1, -1).replaceAll('""', '"') : foldIdentifier(identifier));
}

/** A database of the running cluster. */
export interface PresentDatabase {
  readonly name: string;
  /** Null if its catalog cannot be read. */
  readonly catalog: {
    readonly schemas: ReadonlyMap<number, string>;
    /** Those objects that still exist and have a suspect's OID. Only a relation has a `schemaOid`. */
    readonly objects: ReadonlyMap<number, { readonly name: string; readonly schemaOid: number | null }>;
  } | null;
}

/** `database` and `schema` are null if the running cluster cannot name them. */
export interface Removal extends SuspectedRemoval {
  readonly database: string | null;
  readonly schema: string | null;
}

const PUBLIC_SCHEMA_OID = 2200;

/**
 * Returns the suspects that the statement can mean, newest first.
 *
 * @param present By OID. Empty if the cluster does not answer.
 * @param database Leaves out the suspects that are known to be in another one.
 */
export function selectRemovals(
  suspects: readonly SuspectedRemoval[],
  { kind, names: [wanted] }: RemovalStatement,
  present: ReadonlyMap<number, PresentDatabase>,
  database: string | undefined,
): readonly Removal[] {
  const named = suspects
    .toSorted((a, b) => Number(b.lsn - a.lsn))
    .flatMap((suspect): Removal | [] => {
      const { name = null, catalog = null } = present.get(suspect.databaseOid) ?? {};
      if (kind === 'database') return name === null ? { ...suspect, database: wanted.name, schema: null } : [];
      const object = catalog?.objects.get(suspect.oid);
      const { oid, schemaOid = null } = object?.name === wanted.name ? { ...suspect, ...object } : suspect;
      const schema = catalog?.schemas.get(schemaOid ?? 0) ?? null;
      const isRemoval = {
        table: object === undefined && !schema?.startsWith('pg_temp_'),
        // Creating a schema leaves the same hash.
        schema: catalog === null ? suspect.removesFiles : object === undefined,
        // Another name gives a random schema, whose OID is hardly that of a real one.
        truncate:
          schema !== null ||
          (object === undefined && schemaOid !== null && (schemaOid === PUBLIC_SCHEMA_OID || schemaOid < oid)),
      }[kind];
      const fits = (known: string | null, given: string | null): boolean =>
        known === null || given === null || known === given;
      return isRemoval && fits(name, database ?? null) && fits(schema, wanted.schema)
        ? { ...suspect, database: name, schema }
        : [];
    });
  // An object is dropped once. A table's or schema's earlier suspects are other changes; a database's later ones are
  // retries.
  const toKey = ({ databaseOid, oid, lsn }: Removal): string =>
    `${databaseOid} ${oid} ${kind === 'truncate' ? lsn : ''}`;
  const removals = [...Map.groupBy(named, toKey).values()].map(group => group.at(kind === 'database' ? -1 : 0)!);
  // A name that the cluster still has does not mean a dropped database or schema of that name, unless nothing else
  // fits.
  const exact = removals.filter(
    each => (database === undefined || each.database !== null) && (wanted.schema === null || each.schema !== null),
  );
  return exact.length > 0 ? exact : removals;
}
