// Finds the code that a statement can reach only because the client declared a parameter with a user-defined type. The
// client gives that type by OID, so the statement's text and its classification do not show it.

import type { CatalogGraph } from './catalog-graph.ts';
import type { NamedObject } from './catalog-index.ts';
import { ReachableTypes } from './overloads.ts';

/** The `EffectFlag`s that a parameter of one type adds to a statement. */
export interface ParameterTypeFlags {
  /** From the type's checks and casts, and from operators. */
  readonly always: number;
  /** From the overloads of a function, if the statement calls a function of that name. */
  readonly byFunctionName: ReadonlyMap<string, number>;
}

/**
 * Takes time in proportion to the number of functions.
 * @param typeId Null for a type that the index cannot find by OID, such as a row type. It may contain any other type.
 */
export function findParameterTypeFlags(graph: CatalogGraph, role: number, typeId: string | null): ParameterTypeFlags {
  const { index } = graph;
  const [withoutParameter, withParameter] = [new ReachableTypes(index), new ReachableTypes(index)];
  if (typeId === null) withParameter.addAll();
  else withParameter.add(typeId);
  const isNew = (type: string | null): boolean =>
    type !== null && withParameter.has(type) && !withoutParameter.has(type);
  const getOverloadFlags = ({ id, schema }: NamedObject): number =>
    index.functions.get(id)?.signature?.[2].some(isNew) && index.access.canSearch(role, schema)
      ? graph.getFlags(role, id)
      : 0;
  let always = 0;
  for (const { id } of typeId === null ? index.types.values() : [{ id: typeId }]) always |= graph.getFlags(role, id);
  for (const operator of index.operators.values()) always |= getOverloadFlags(operator);
  const byFunctionName = new Map<string, number>();
  for (const each of index.functions.values()) {
    const flags = getOverloadFlags(each);
    if (flags !== 0) byFunctionName.set(each.name, flags | (byFunctionName.get(each.name) ?? 0));
  }
  return { always, byFunctionName };
}
