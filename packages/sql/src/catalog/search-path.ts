// Decides which functions an unqualified name can refer to under a search path (namespace.c).

import type { ParsedQuery, SessionEffect } from '../statement/parsed-query.ts';
import type { CatalogFunction, CatalogIndex } from './catalog-index.ts';

/** Identifies a path in {@link SearchPaths}. */
export type SearchPathId = number;
/** The path is unknown, so a name can refer to any schema. */
export const ANY_PATH: SearchPathId = -1;

/** Each path needs its own part of the dependency graph. Further paths count as unknown. */
const MAX_PATHS = 64;

/**
 * Splits a value of search_path into names. Returns null unless each name is plain ASCII that PostgreSQL does not
 * truncate, because other names depend on the encoding.
 */
function parseSearchPath(value: string): readonly string[] | null {
  const names: string[] = [];
  for (const part of value.split(',')) {
    const [, quoted, bare] = /^(?:"([\w$ .-]{0,63})"|([\w$.-]{0,63}))$/.exec(part.trim()) ?? [];
    const name = quoted ?? bare?.toLowerCase();
    if (name === undefined) return null;
    names.push(name);
  }
  return names;
}

/** The search paths in use in one database. They are valid until the index changes. */
export class SearchPaths {
  readonly #index: CatalogIndex;
  readonly #paths: (readonly string[])[] = [];
  readonly #ids = new Map<string, SearchPathId>();
  #schemasWithFunctions: ReadonlySet<string | null> | null = null;

  constructor(index: CatalogIndex) {
    this.#index = index;
  }

  /** Returns the ID of a value of search_path. Paths that differ only in schemas without functions have the same ID. */
  getId(value: string): SearchPathId {
    const { functions, access } = this.#index;
    const schemas = (this.#schemasWithFunctions ??= new Set(
      [...functions.values()].map(({ schema }) => access.getSchemaName(schema)),
    ));
    const path = parseSearchPath(value)?.filter(name => name === '$user' || name === 'pg_catalog' || schemas.has(name));
    if (path === undefined) return ANY_PATH;
    const key = path.join();
    if (!this.#ids.has(key) && this.#ids.size < MAX_PATHS) this.#ids.set(key, this.#paths.push(path) - 1);
    return this.#ids.get(key) ?? ANY_PATH;
  }

  /** Returns true if the function's unqualified name can refer to it. `$user` may be any role, because of SET ROLE. */
  canFind(id: SearchPathId, { schema, hasBuiltinTwin }: CatalogFunction): boolean {
    const { access } = this.#index;
    const [path, name] = [this.#paths[id], access.getSchemaName(schema)];
    if (path === undefined || name === null || name === 'pg_catalog') return true;
    const position = path.findIndex(each => each === name || (each === '$user' && access.hasRole(name)));
    // pg_catalog comes first unless the path names it.
    return position !== -1 && (!hasBuiltinTwin || position < path.indexOf('pg_catalog'));
  }
}

/** Returns false if the search path is certainly the same before, during and after the query. */
export const mayChangeSearchPath = ({ parsed }: { readonly parsed: ParsedQuery }): boolean =>
  parsed.sideEffects !== 'nothing' || parsed.effects.some(maySetSearchPath);

function maySetSearchPath(effect: SessionEffect): boolean {
  if (effect.kind === 'set' || effect.kind === 'reset' || effect.kind === 'set-config')
    return (effect.name ?? 'search_path') === 'search_path';
  return ['reset-all', 'discard', 'execute', 'fetch-cursor'].includes(effect.kind);
}
