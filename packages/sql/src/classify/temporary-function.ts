// Finds the side effects of a temporary function that a query defines and calls at once, as Sequelize's findOrCreate
// does. The router cannot look up a session's temporary functions, so any other call of one may do anything.

import type { CatalogLookup } from '../catalog/database-facts.ts';
import { analyzeFunctionSource } from '../catalog/function-source.ts';
import { maxSideEffectLevel, type SideEffectLevel } from '../statement/side-effects.ts';
import { getListField, getOptions, getStringNodeValue, getTextField, unwrapNode } from '../syntax/parse-tree.ts';
import type { ParseNode } from '../syntax/parser.ts';
import type { FunctionCallSite } from './collect-references.ts';

/** A function in pg_temp that takes no arguments. */
export interface TemporaryFunction {
  readonly name: string;
  readonly sideEffects: SideEffectLevel;
}

/** Returns the temporary function that a statement defines, or null if it defines none whose effects are known. */
export function findTemporaryFunction(statement: unknown, facts: CatalogLookup): TemporaryFunction | null {
  const node = unwrapNode(statement);
  if (node?.type !== 'CreateFunctionStmt') return null;
  const [schema, name, ...rest] = getListField(node.fields, 'funcname').map(getStringNodeValue);
  if (schema !== 'pg_temp' || typeof name !== 'string' || rest.length > 0) return null;
  const source = getPlpgsqlSource(node.fields);
  if (source === null || !getListField(node.fields, 'parameters').every(isOutputParameter)) return null;
  // The router's precautions against settings, locks and role changes in functions cover only those in the catalog.
  const { sideEffects, identifiers } = analyzeFunctionSource(source, 'plpgsql');
  if (sideEffects !== 'nothing' || [...identifiers].some(id => id.startsWith('pg_temp'))) return null;
  // The audit finds out whether the function still exists.
  return { name, sideEffects: maxSideEffectLevel('state', facts.getCodeBlockEffects(source).sideEffects) };
}

/** Returns true if the call can only reach this function. An overload with defaults would make the call ambiguous. */
export const isCallOf = ({ name }: TemporaryFunction, call: FunctionCallSite): boolean =>
  call.schema === 'pg_temp' && call.name === name && call.constantArguments.length === 0;

const isOutputParameter = (parameter: unknown): boolean =>
  getTextField(unwrapNode(parameter)?.fields ?? {}, 'mode') === 'FUNC_PARAM_OUT';

/** Returns the body of a PL/pgSQL function, or null if the function has another language or any other option. */
function getPlpgsqlSource(fields: ParseNode): string | null {
  const options = getOptions(getListField(fields, 'options'));
  if (options.size !== 2 || getStringNodeValue(options.get('language')) !== 'plpgsql') return null;
  const [source] = getListField(unwrapNode(options.get('as'))?.fields ?? {}, 'items');
  return source === undefined ? null : getStringNodeValue(source);
}
