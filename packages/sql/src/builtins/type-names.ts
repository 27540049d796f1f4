// Maps the type keywords of standard SQL to the names that the types have in the catalog (SimpleTypename in gram.y).

const NAMES_BY_KEYWORD: ReadonlyMap<string, readonly string[]> = new Map([
  ['bigint', ['int8']],
  ['bit', ['varbit']],
  ['boolean', ['bool']],
  ['char', ['bpchar', 'varchar']],
  ['character', ['bpchar', 'varchar']],
  ['dec', ['numeric']],
  ['decimal', ['numeric']],
  ['double', ['float8']],
  ['float', ['float4', 'float8']],
  ['int', ['int4']],
  ['integer', ['int4']],
  ['nchar', ['bpchar', 'varchar']],
  ['real', ['float4']],
  ['smallint', ['int2']],
  ['time', ['timetz']],
  ['timestamp', ['timestamptz']],
]);

/** Returns the names of the types that a word may stand for, alone or as the first word of a longer name. */
export const getCatalogTypeNames = (word: string): readonly string[] => [word, ...(NAMES_BY_KEYWORD.get(word) ?? [])];
