// Loads PostgreSQL's real parser, and provides sample catalog facts for the SQL tests.

import { createRequire } from 'node:module';
import {
  type CatalogLookup,
  EMPTY_CATALOG_LOOKUP,
  type ParseTree,
  type SqlParser,
  type TransitiveEffects,
} from '../src/index.ts';

interface LibPgQuery {
  loadModule(): Promise<void>;
  parseSync(sql: string): ParseTree;
}

// The compiler cannot resolve types for the library's ES module build, and the CommonJS build loads everywhere.
const library = createRequire(import.meta.url)('libpg-query') as LibPgQuery;

/** Loads libpg-query. */
export async function loadParser(): Promise<SqlParser> {
  await library.loadModule();
  return {
    parse(sql) {
      try {
        return library.parseSync(sql);
      } catch (error) {
        if ((error as Error).name === 'SqlError') return null;
        throw error;
      }
    },
  };
}

const writes = (name: string): TransitiveEffects => ({ primaryReason: name, sideEffects: 'nothing' });
const HARMLESS = { primaryReason: null, sideEffects: 'nothing' } as const;

/** The facts of a database with a few user-defined functions. */
export const FACTS: CatalogLookup = {
  ...EMPTY_CATALOG_LOOKUP,
  getFunctionEffects({ schema, name }) {
    if (name.startsWith('known_'))
      return name === 'known_volatile' ? writes(schema === null ? name : `${schema}.${name}`) : HARMLESS;
    if (name === 'crypt') return HARMLESS;
    return name === 'lower' && schema === null ? writes(name) : null;
  },
};

export const OVERRIDES = {
  allow: new Set(['allowed_function', 'app.allowed_too']),
  deny: new Set(['denied_function', 'app.denied_too']),
};
