// Recognizes DDL that cannot give any statement new effects: it drops relations, or defines ordinary tables with
// built-in types and functions only. The cached catalog stays safe to use after such DDL. At worst it lacks a name, and
// a statement with an unknown name runs on the primary anyway.

import { getBuiltinCategory } from '../builtins/functions.ts';
import { getListField, getRecordField, getTextField, unwrapNode } from '../syntax/parse-tree.ts';
import type { ParseNode } from '../syntax/parser.ts';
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

/** Returns true for such DDL, given the type and fields of its parse node. Event triggers are not considered. */
export function isPlainTableDdl(type: string, fields: ParseNode): boolean {
  switch (type) {
    case 'TruncateStmt':
    case 'CommentStmt':
      return true;
    case 'DropStmt':
      return DROPPED_RELATIONS.test(getTextField(fields, 'removeType'));
    case 'IndexStmt':
      return usesOnlyBuiltins(fields);
    case 'CreateStmt':
      return (
        isOrdinaryTable(getRecordField(fields, 'relation'), fields) && !fields['ofTypename'] && usesOnlyBuiltins(fields)
      );
    case 'CreateTableAsStmt': {
      const into = getRecordField(fields, 'into') ?? {};
      const relation = getRecordField(into, 'rel');
      return isTemporaryRelation(relation) || (isOrdinaryTable(relation, into) && usesOnlyBuiltins(fields));
    }
    case 'AlterTableStmt': {
      const commands = getListField(fields, 'cmds');
      return (
        hasOnlyCommands(fields, COLUMN_CHANGES) &&
        // The action of a new foreign key can fire the table's existing triggers.
        !JSON.stringify(commands).includes('CONSTR_FOREIGN') &&
        usesOnlyBuiltins(fields)
      );
    }
    default:
      return false;
  }
}

/**
 * Returns true for ALTER TABLE … ENABLE or DISABLE TRIGGER, which test fixtures run for every table. The cached catalog
 * counts a disabled trigger like any other.
 */
export const onlySwitchesTriggers = (type: string, fields: ParseNode): boolean =>
  type === 'AlterTableStmt' && hasOnlyCommands(fields, TRIGGER_SWITCHES);

const hasOnlyCommands = (alterTable: ParseNode, subtypes: RegExp): boolean =>
  getListField(alterTable, 'cmds').every(each =>
    subtypes.test(getTextField(unwrapNode(each)?.fields ?? {}, 'subtype')),
  );

const isOrdinaryTable = (relation: ParseNode | null, options: ParseNode): boolean =>
  relation?.['relpersistence'] === 'p' && options['accessMethod'] === undefined;

/** Any relation besides the statement's target, as in INHERITS, PARTITION OF or LIKE, makes the result false. */
function usesOnlyBuiltins(fields: ParseNode): boolean {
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
