// Finds the session side effects of DDL and maintenance commands. Such a command can run user-defined code, for example
// a default, a check or an index expression.

import type { CatalogLookup } from '../catalog/database-facts.ts';
import { analyzeFunctionSource } from '../catalog/function-source.ts';
import { maxSideEffectLevel, type SideEffectLevel } from '../statement/side-effects.ts';
import { getListField, isRecord, unwrapNode } from '../syntax/parse-tree.ts';
import type { ParseNode } from '../syntax/parser.ts';
import { hasNonTransactionalEffect } from '../transaction/replayable.ts';

/**
 * Returns the side effects of a command, given the type and fields of its parse node.
 *
 * The backend is audited if any code in the database has side effects. The levels that pin a session must come from an
 * object that the command names, because otherwise one installed extension would pin every session that runs DDL.
 */
export function getDdlSideEffects(type: string, fields: ParseNode, facts: CatalogLookup): SideEffectLevel {
  const worst = facts.worstSideEffect;
  if (maxSideEffectLevel(worst, 'state') === 'state' || truncatesOtherTables(type, fields)) return worst;
  const strings = collectStrings(fields);
  // The router never reads a temporary function, so its definition counts as a call.
  const runsNamedCode = !DECLARING_COMMANDS.has(type) || strings.has('pg_temp');
  return maxSideEffectLevel('state', getSideEffectsOfNamedObjects(type, runsNamedCode ? strings : [], facts));
}

/** TRUNCATE … CASCADE fires the triggers of tables that it does not name. */
const truncatesOtherTables = (type: string, fields: ParseNode): boolean =>
  type === 'TruncateStmt' && fields['behavior'] === 'DROP_CASCADE';

/** Returns true if a call of the function that CREATE FUNCTION defines may leave state that no query lists. */
export function definesHiddenState(fields: ParseNode, facts: CatalogLookup): boolean {
  const strings = [...collectStrings(fields)];
  const exceedsAudit = (level: SideEffectLevel): boolean => level === 'unknown' || level === 'permanent';
  return (
    exceedsAudit(getSideEffectsOfNamedObjects('CreateFunctionStmt', strings, facts)) ||
    strings
      .map(text => analyzeFunctionSource(text, 'plpgsql'))
      .some(body => exceedsAudit(body.sideEffects) || body.customSettingNames.size > 0)
  );
}

/** Commands that do not run the code of the objects that they name. */
const DECLARING_COMMANDS: ReadonlySet<string> = new Set(
  'AlterOwnerStmt CommentStmt CreateFunctionStmt DropStmt GrantStmt'.split(' '),
);

/** Commands that run, and attach to other objects, only the code of the objects that they name. */
const SELF_CONTAINED_COMMANDS: ReadonlySet<string> = new Set(
  `AlterDefaultPrivilegesStmt AlterEnumStmt AlterOwnerStmt AlterSeqStmt AlterTableStmt CommentStmt CreateEnumStmt
   CreateFunctionStmt CreatePolicyStmt CreateSchemaStmt CreateSeqStmt CreateStatsStmt CreateStmt CreateTrigStmt DropStmt
   CreateDomainStmt GrantStmt IndexStmt RenameStmt TruncateStmt ViewStmt AlterPolicyStmt CompositeTypeStmt
   RefreshMatViewStmt`.split(/\s+/),
);

/**
 * Returns true if neither an event trigger nor an object that the command names has side effects. The caller checks the
 * calls of built-in and unknown functions.
 *
 * Such a command creates only objects without side effects. The answer for the next command therefore stays right,
 * although the cached catalog lacks those objects.
 */
export function involvesOnlyStatelessObjects(type: string, fields: ParseNode, facts: CatalogLookup): boolean {
  if (
    !SELF_CONTAINED_COMMANDS.has(type) ||
    fields['renameType'] === 'OBJECT_SCHEMA' ||
    truncatesOtherTables(type, fields)
  )
    return false;
  const strings = collectStrings(fields);
  if ([...strings].some(text => text.includes('pg_temp'))) return false;
  if (type === 'CreateFunctionStmt' && !isStatelessFunction(fields, facts)) return false;
  return getSideEffectsOfNamedObjects(type, strings, facts) === 'nothing';
}

/** The validators of other languages load libraries or run code, and a SET clause can define a custom setting. */
function isStatelessFunction(fields: ParseNode, facts: CatalogLookup): boolean {
  // Other roles may already call a function that is replaced, and its body finds the names in their schemas too.
  const callers = fields['replace'] === true ? facts.forAnyRole() : facts;
  return getListField(fields, 'options').every(node => {
    const option = unwrapNode(node)?.fields ?? {};
    const values = [...collectStrings(option)];
    switch (option['defname']) {
      case 'language':
        return values[0] === 'sql' || values[0] === 'plpgsql';
      case 'as':
        return values.every(body => callers.getCodeBlockEffects(body).sideEffects === 'nothing');
      default:
        return option['defname'] !== 'set';
    }
  });
}

function getSideEffectsOfNamedObjects(type: string, strings: Iterable<string>, facts: CatalogLookup): SideEffectLevel {
  const levels = [facts.ddlSideEffects, facts.implicitCastEffects.sideEffects];
  for (const text of strings)
    levels.push(
      facts.getFunctionEffects({ schema: null, name: text })?.sideEffects ?? 'nothing',
      facts.getRelationEffects(null, text)?.writeSideEffects ?? 'nothing',
      facts.getTypeEffects(text).sideEffects,
      facts.getOperatorEffects(text).sideEffects,
      hasNonTransactionalEffect(text) ? 'state' : 'nothing',
      // The session may call a new function before the router has read it.
      type === 'CreateFunctionStmt' && text.includes('(') ? facts.getCodeBlockEffects(text).sideEffects : 'nothing',
    );
  return levels.reduce(maxSideEffectLevel);
}

const COLUMN_LISTS: ReadonlySet<string> = new Set(['keys', 'including', 'fk_attrs', 'pk_attrs', 'va_cols']);

/** A qualified column reference is not included, because `row.name` may call a function. */
const namesOnlyColumns = (field: string, value: unknown): boolean =>
  COLUMN_LISTS.has(field) || (field === 'ColumnRef' && isRecord(value) && getListField(value, 'fields').length === 1);

/** Returns the names and string constants in a parse tree. Each kind of command keeps its names in other fields. */
function collectStrings(root: ParseNode): ReadonlySet<string> {
  const strings = new Set<string>();
  const stack: unknown[] = [root];
  while (stack.length > 0) {
    const node = stack.pop();
    if (!isRecord(node) && !Array.isArray(node)) continue;
    for (const [field, value] of Object.entries(node)) {
      if (namesOnlyColumns(field, value)) continue;
      if (typeof value !== 'string') stack.push(value);
      else if (field === 'sval' || field === 'relname') strings.add(value);
    }
  }
  return strings;
}
