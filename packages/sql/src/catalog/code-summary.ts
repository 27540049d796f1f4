// Collects the effects of all code in a database, without following dependencies.

import type { CatalogIndex } from './catalog-index.ts';
import { getBuiltinEffects } from './direct-effects.ts';
import type { FunctionSourceAnalysis } from './function-source.ts';

export interface CodeSummary {
  /** The `EffectFlag`s of the objects in the schemas that the role can use. */
  readonly searchableFlags: number;
  /** The `EffectFlag`s of the other objects, to which a view, a trigger or a SECURITY DEFINER function may lead. */
  readonly otherFlags: number;
  readonly customSettingNames: ReadonlySet<string>;
  readonly resetSettingNames: ReadonlySet<string>;
}

/**
 * Summarizes the code for one role, in time proportional to the number of functions.
 * @param getOwnFlags Returns the `EffectFlag`s of an object without those of its dependencies.
 */
export function summarizeCode(index: CatalogIndex, role: number, getOwnFlags: (id: string) => number): CodeSummary {
  const [customSettingNames, resetSettingNames] = [new Set<string>(), new Set<string>()];
  let [searchableFlags, otherFlags, temporaryFlags] = [0, 0, 0];
  const add = (id: string, flags: number): void => {
    if ((flags & ~searchableFlags) === 0) return;
    const object = index.findObject(id);
    if (object === undefined || index.access.canSearch(role, object.schema)) searchableFlags |= flags;
    else if (isTemporary(index, id)) temporaryFlags |= flags;
    else otherFlags |= flags;
  };
  for (const { id, analysis } of index.functions.values()) {
    add(id, getOwnFlags(id));
    for (const name of analysis?.customSettingNames ?? []) customSettingNames.add(name);
    for (const name of analysis ? listSettingsOfHelperCalls(index, analysis) : []) customSettingNames.add(name);
    for (const name of analysis?.resetSettingNames ?? []) resetSettingNames.add(name);
  }
  for (const [name, callers] of index.builtinCallers) {
    const { flags } = getBuiltinEffects(name);
    for (const id of callers) add(id, flags);
  }
  for (const id of [...index.foreignTables, ...index.unloggedTables]) add(id, getOwnFlags(`w${id.slice(1)}`));
  for (const id of index.globalEdgeSources)
    for (const to of index.getDependencies(id)) if (to.startsWith('b')) add(id, getOwnFlags(to));
  if (temporaryFlags & ~(searchableFlags | otherFlags) && usesTemporaryObject(index)) otherFlags |= temporaryFlags;
  return { searchableFlags, otherFlags, customSettingNames, resetSettingNames };
}

/** Returns the custom settings that a function sets through setting helpers; see setting-helpers.ts. */
export const listSettingsOfHelperCalls = (
  { functions }: CatalogIndex,
  { settingArguments }: FunctionSourceAnalysis,
): readonly string[] =>
  [...settingArguments].flatMap(([name, settings]) =>
    functions.named(name).some(({ analysis }) => analysis?.isSettingHelper) ? settings : [],
  );

function isTemporary(index: CatalogIndex, id: string): boolean {
  const object = index.findObject(id);
  return object !== undefined && index.access.getSchemaName(object.schema) === null;
}

/** Returns true if a permanent object depends on a temporary one. PostgreSQL allows that for triggers, for example. */
function usesTemporaryObject(index: CatalogIndex): boolean {
  const temporaryIds = new Set<string>();
  for (const table of [index.functions, index.types])
    for (const { id, schema } of table.values()) if (index.access.getSchemaName(schema) === null) temporaryIds.add(id);
  for (const [from, targets] of index.edges())
    if (targets.some(to => temporaryIds.has(to)) && !isTemporary(index, from)) return true;
  return false;
}
