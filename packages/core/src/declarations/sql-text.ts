// Puts the file's names and values into SQL and into messages, as text whatever they contain.

export const quoteIdentifier = (name: string): string => `"${name.replaceAll('"', '""')}"`;

/** The result does not depend on standard_conforming_strings. */
export const quoteLiteral = (text: string): string => `E'${text.replaceAll(/['\\]/g, '$&$&')}'`;

/** Quotes a name unless it is plain, so that it cannot pass for a part of the message or control a terminal. */
export const showName = (name: string): string =>
  /^[\p{L}\p{N}_][\p{L}\p{N}_.@-]*$/u.test(name)
    ? name
    : JSON.stringify(name).replaceAll(/\p{C}/gu, each => `\\u{${each.codePointAt(0)!.toString(16)}}`);

/** ALTER ROLE quotes each element of these lists (GUC_LIST_QUOTE in guc_tables.c). */
const NAME_LISTS = ['search_path', 'temp_tablespaces'];
const FILE_LISTS = ['session_preload_libraries', 'local_preload_libraries'];
const LIST_ELEMENT = /\s*(?:"((?:[^"]|"")*)"|([^,"]*?))\s*(?:,|$)/gy;

/**
 * Returns the arguments of SET for a value in the syntax of postgresql.conf, or of the catalog. Equal values give equal
 * results. Source: SplitIdentifierString and SplitDirectoriesString in varlena.c.
 */
export function formatSettingArguments(name: string, value: string): string {
  const isNameList = NAME_LISTS.includes(name);
  if (!isNameList && !FILE_LISTS.includes(name)) return quoteLiteral(value);
  const fold = (word: string): string => (isNameList ? word.replaceAll(/[A-Z]/g, each => each.toLowerCase()) : word);
  const elements = [...value.matchAll(LIST_ELEMENT)].map(
    ([, quoted, word]) => quoted?.replaceAll('""', '"') ?? fold(word!),
  );
  return elements.filter(Boolean).map(quoteLiteral).join(', ') || "''";
}

/** Returns false for a list whose quotes do not enclose whole elements. */
export function isWellFormedSetting(name: string, value: string): boolean {
  if (![...NAME_LISTS, ...FILE_LISTS].includes(name)) return true;
  return [...value.matchAll(LIST_ELEMENT)].map(([text]) => text).join('') === value;
}
