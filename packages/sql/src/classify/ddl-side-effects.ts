// Finds the session side effects of DDL and maintenance commands. Such a command can run user-defined code, for example
// a default, a check or an index expression.

import type { CatalogLookup } from '../catalog/database-facts.ts';
import { analyzeFunctionSource } from '../catalog/function-source.ts';
import { hasNonTransactionalEffect } from '../replay/replayable.ts';
import { maxSideEffectLevel, type SideEffectLevel } from '../statement/side-effects.ts';
import { getListField, isRecord, unwrapNode } from '../syntax/parse-tree.ts';
import type { ParseNode } from '../syntax/parser.ts';
import type { StatementReferences } from './collect-references.ts';
import { type ClassificationContext, ResolvedReferences } from './resolve-references.ts';

/** What a type of statement does with the code of the objects that it names. */
export interface DdlTraits<Fields = ParseNode> {
  /** It runs, and attaches to other objects, only the code of the objects that it names. */
  readonly isSelfContained?: true | ((fields: Fields) => boolean);
  /** It does not run that code. */
  readonly onlyDeclares?: true;
  /** It does not run the functions that it calls. */
  readonly onlyStoresCalls?: true;
  /** It runs the triggers or the queries of the relations that it names. */
  readonly runsCodeOfRelations?: true;
  readonly definesFunction?: true;
}

/**
 * Returns the side effects of a command, given the fields of its parse node.
 *
 * The backend is audited if any code in the database has side effects. The levels that pin a session must come from an
 * object that the command names, because otherwise one installed extension would pin every session that runs DDL.
 */
export function getDdlSideEffects(kind: DdlTraits, fields: ParseNode, facts: CatalogLookup): SideEffectLevel {
  const worst = facts.worstSideEffect;
  if (maxSideEffectLevel(worst, 'state') === 'state' || truncatesOtherTables(kind, fields)) return worst;
  const strings = collectStrings(fields);
  // The router never reads a temporary function, so its definition counts as a call.
  const runsNamedCode = !kind.onlyDeclares || strings.has('pg_temp');
  return maxSideEffectLevel('state', getSideEffectsOfNamedObjects(kind, runsNamedCode ? strings : [], facts));
}

/** TRUNCATE … CASCADE fires the triggers of tables that it does not name. */
const truncatesOtherTables = (kind: DdlTraits, fields: ParseNode): boolean =>
  kind.runsCodeOfRelations === true && fields['behavior'] === 'DROP_CASCADE';

/** Returns true if a call of the function that CREATE FUNCTION defines may leave state that no query lists. */
export function definesHiddenState(fields: ParseNode, facts: CatalogLookup): boolean {
  const strings = [...collectStrings(fields)];
  const exceedsAudit = (level: SideEffectLevel): boolean => level === 'unknown' || level === 'permanent';
  return (
    exceedsAudit(getSideEffectsOfNamedObjects({ definesFunction: true }, strings, facts)) ||
    strings
      .map(text => analyzeFunctionSource(text, 'plpgsql'))
      .some(body => exceedsAudit(body.sideEffects) || body.customSettingNames.size > 0)
  );
}

/**
 * Returns true if a command neither runs nor defines code with session side effects.
 *
 * Such a command creates only objects without side effects. The answer for the next command therefore stays right,
 * although the cached catalog lacks those objects.
 */
export function isStatelessCommand(
  kind: DdlTraits,
  fields: ParseNode,
  references: StatementReferences,
  context: ClassificationContext,
): boolean {
  const { facts } = context;
  if (!(kind.isSelfContained === true || kind.isSelfContained?.(fields)) || truncatesOtherTables(kind, fields))
    return false;
  const strings = collectStrings(fields);
  if ([...strings].some(text => text.includes('pg_temp'))) return false;
  if (kind.definesFunction && !isStatelessFunction(fields, facts)) return false;
  if (getSideEffectsOfNamedObjects(kind, strings, facts) !== 'nothing') return false;
  if (kind.runsCodeOfRelations && !knowsRelations(references, facts)) return false;
  // A migration may use a function that it has just created, just as it may use a new table.
  const ignoresMissingNames = kind.onlyStoresCalls === true;
  const calls = new ResolvedReferences(references, { ...context, ignoresMissingNames }, 'calls');
  return calls.effects.length === 0 && calls.sideEffects === 'nothing';
}

export const knowsRelations = ({ relations, writtenRelations }: StatementReferences, facts: CatalogLookup): boolean =>
  [...relations, ...writtenRelations].every(({ schema, name }) => facts.getRelationEffects(schema, name) !== null);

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

function getSideEffectsOfNamedObjects(
  kind: DdlTraits,
  strings: Iterable<string>,
  facts: CatalogLookup,
): SideEffectLevel {
  const levels = [facts.ddlSideEffects, facts.implicitCastEffects.sideEffects];
  for (const text of strings)
    levels.push(
      facts.getFunctionEffects({ schema: null, name: text })?.sideEffects ?? 'nothing',
      facts.getRelationEffects(null, text)?.writeSideEffects ?? 'nothing',
      facts.getTypeEffects(text).sideEffects,
      facts.getOperatorEffects(text).sideEffects,
      hasNonTransactionalEffect(text) ? 'state' : 'nothing',
      // The session may call a new function before the router has read it.
      kind.definesFunction && text.includes('(') ? facts.getCodeBlockEffects(text).sideEffects : 'nothing',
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
