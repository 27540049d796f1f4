// Finds what a query reaches through the objects that it names: the rows of unlogged relations, which a primary loses
// when it crashes or is replaced, functions with ambiguous declarations, and dynamic SQL.

import { getBuiltinCategory } from '../builtins/functions.ts';
import type { CatalogLookup } from '../catalog/database-facts.ts';
import type { TransitiveEffects } from '../catalog/dependency-closure.ts';
import type { ParsedQuery, UnloggedDataUse } from '../statement/parsed-query.ts';
import { getListField, getRecordField, getTextField, unwrapNode } from '../syntax/parse-tree.ts';
import type { ParseNode } from '../syntax/parser.ts';
import { getDoBlockSource, getStatementKind } from './classify-statement.ts';
import type { WalkedStatement } from './collect-references.ts';

export const NO_UNLOGGED_DATA: UnloggedDataUse = { isUsed: false, unknownNames: [] };

/** Follows the query's relations and functions through views, triggers, rules, partitions and foreign keys. */
export function findReachedObjects(
  statements: readonly WalkedStatement[],
  catalog: CatalogLookup,
): Pick<ParsedQuery, 'unloggedData' | 'usesAmbiguousDeclarations' | 'runsDynamicSql'> {
  let isUsed = false;
  let writeRunsDynamicSql = false;
  const reached: (TransitiveEffects | null)[] = [];
  const unknownNames = new Set<string>();
  for (const { node: statement, references, missingName } of statements) {
    const node = unwrapNode(statement);
    if (node && movesRowsIntoUnloggedTable(node.fields)) isUsed = true;
    if (node?.type === 'DoStmt') reached.push(catalog.getCodeBlockEffects(getDoBlockSource(node.fields)));
    if (missingName !== undefined) unknownNames.add(missingName);
    else if (!getStatementKind(node?.type ?? '').usesRows) continue;
    const { relations, writtenRelations, cteNames, calls, operators } = references;
    for (const relation of [...relations, ...writtenRelations]) {
      const { schema, name } = relation;
      const effects = catalog.getRelationEffects(schema, name);
      if (effects === null && !cteNames.has(name)) unknownNames.add(schema === null ? name : `${schema}.${name}`);
      if (effects?.writeUsesUnloggedData && writtenRelations.includes(relation)) isUsed = true;
      if (effects?.writeRunsDynamicSql && writtenRelations.includes(relation)) writeRunsDynamicSql = true;
      reached.push(effects);
    }
    for (const { schema, name } of calls) {
      const effects = catalog.getFunctionEffects({ schema, name }, references);
      if (effects === null && missingName === undefined && getBuiltinCategory(name) === null)
        unknownNames.add(`${schema ?? ''}.${name}()`);
      reached.push(effects);
    }
    for (const name of operators.keys()) reached.push(catalog.getOperatorEffects(name, references));
  }
  if (reached.some(effects => effects?.usesUnloggedData)) isUsed = true;
  return {
    unloggedData: isUsed || unknownNames.size > 0 ? { isUsed, unknownNames: [...unknownNames] } : NO_UNLOGGED_DATA,
    usesAmbiguousDeclarations: reached.some(effects => effects?.usesAmbiguousDeclarations),
    runsDynamicSql: writeRunsDynamicSql || reached.some(effects => effects?.runsDynamicSql),
  };
}

/** Returns true for CREATE UNLOGGED TABLE … AS, SELECT … INTO UNLOGGED and ALTER TABLE … SET UNLOGGED. */
function movesRowsIntoUnloggedTable(fields: ParseNode): boolean {
  const into = getRecordField(fields, 'into') ?? getRecordField(fields, 'intoClause');
  if (into !== null) return getRecordField(into, 'rel')?.['relpersistence'] === 'u';
  return getListField(fields, 'cmds').some(
    command => getTextField(unwrapNode(command)?.fields ?? {}, 'subtype') === 'AT_SetUnLogged',
  );
}
