// Recognizes DDL that cannot give any statement new effects: it drops relations, or defines ordinary tables with
// built-in types and functions only. The cached catalog stays safe to use after such DDL. At worst it lacks a name, and
// a statement with an unknown name runs on the primary anyway. Event triggers are not considered.

import type { RangeVar } from '@pgsql/types';
import { getBuiltinCategory } from '../builtins/functions.ts';
import type { NodeFields, ParseNode } from '../syntax/parser.ts';
import { collectReferences, isTemporaryRelation } from './collect-references.ts';

const DROPPED_RELATIONS = /^OBJECT_(?:TABLE|INDEX|VIEW|MATVIEW|SEQUENCE)$/;
const COLUMN_CHANGES = /^AT_(?:(?:Add|Drop)(?:Column|Constraint)|ColumnDefault|(?:Set|Drop)NotNull|AlterColumnType)$/;
const TRIGGER_SWITCHES = /^AT_(?:Enable|Disable)\w*Trig/;
const BUILTIN_OPERATORS = /^(?:[-+*/%<>=~]|<=|>=|<>|\|\||!?~~\*?|->>?|)$/;
/** The common built-in types, as the parser spells them. */
const BUILTIN_TYPES: ReadonlySet<string> = new Set(
  `bigserial bit bool bpchar bytea cidr date daterange float4 float8 inet int2 int4 int4range int8 int8range interval json
   jsonb money numeric numrange oid serial serial4 serial8 smallserial text time timestamp timestamptz timetz tsrange
   tstzrange tsvector uuid varbit varchar xml`.split(/\s+/),
);

export const dropsRelations = ({ removeType = '' }: { readonly removeType?: string }): boolean =>
  DROPPED_RELATIONS.test(removeType);

export const isPlainTable = (fields: NodeFields['CreateStmt']): boolean =>
  isOrdinaryTable(fields.relation, fields) && !fields.ofTypename && usesOnlyBuiltins(fields);

export const isPlainTableAs = (fields: NodeFields['CreateTableAsStmt']): boolean =>
  isTemporaryRelation({ ...fields.into?.rel }) ||
  (isOrdinaryTable(fields.into?.rel, fields.into ?? {}) && usesOnlyBuiltins(fields));

/** The action of a new foreign key can fire the table's existing triggers. */
export const onlyChangesColumns = (fields: NodeFields['AlterTableStmt']): boolean =>
  hasOnlyCommands(fields, COLUMN_CHANGES) &&
  !JSON.stringify(fields.cmds).includes('CONSTR_FOREIGN') &&
  usesOnlyBuiltins(fields);

/**
 * Returns true for ALTER TABLE … ENABLE or DISABLE TRIGGER, which test fixtures run for every table. The cached catalog
 * counts a disabled trigger like any other.
 */
export const onlySwitchesTriggers = (fields: NodeFields['AlterTableStmt']): boolean =>
  hasOnlyCommands(fields, TRIGGER_SWITCHES);

const hasOnlyCommands = ({ cmds = [] }: NodeFields['AlterTableStmt'], subtypes: RegExp): boolean =>
  cmds.every(each => 'AlterTableCmd' in each && subtypes.test(each.AlterTableCmd.subtype ?? ''));

const isOrdinaryTable = (relation: RangeVar | undefined, options: { readonly accessMethod?: string }): boolean =>
  relation?.relpersistence === 'p' && options.accessMethod === undefined;

/** Any relation besides the statement's target, as in INHERITS, PARTITION OF or LIKE, makes the result false. */
export function usesOnlyBuiltins(fields: ParseNode): boolean {
  const { relations, writtenRelations, types, calls, operators, fieldNames, indirectionNames } =
    collectReferences(fields);
  return (
    relations.length + fieldNames.size + indirectionNames.size === 0 &&
    writtenRelations.length <= 1 &&
    [...types].every(name => BUILTIN_TYPES.has(name)) &&
    [...operators.keys()].every(name => BUILTIN_OPERATORS.test(name)) &&
    calls.every(
      ({ schema, name }) =>
        (schema ?? 'pg_catalog') === 'pg_catalog' &&
        ['multiplexable', 'replicaSafe'].includes(getBuiltinCategory(name) ?? ''),
    )
  );
}
