// Loads libpg-query from node_modules. The client's build replaces this file with one that contains the library.

import { createRequire } from 'node:module';

/** Loads a separate instance of libpg-query, which no other importer shares. */
export function evaluateParserLibrary(): typeof import('libpg-query') {
  const load = createRequire(import.meta.url);
  const path = load.resolve('libpg-query');
  delete load.cache[path];
  const library = load('libpg-query') as typeof import('libpg-query');
  delete load.cache[path];
  return library;
}
