/**
 * Settings under which PostgreSQL reads the text of a statement: constants are turned into values when it is parsed, so a prepared statement
 * may only be shared by sessions that agree on these.
 */
export const SEEN_BY_PARSER: ReadonlySet<string> = new Set([
  'array_nulls',
  'backslash_quote',
  'bytea_output',
  'client_encoding',
  'datestyle',
  'default_text_search_config',
  'extra_float_digits',
  'intervalstyle',
  'lc_monetary',
  'lc_numeric',
  'lc_time',
  'quote_all_identifiers',
  'standard_conforming_strings',
  'timezone',
  'timezone_abbreviations',
  'transform_null_equals',
  'xmloption',
]);

/** Whether a change of this setting changes how texts are parsed. */
export function isSeenByParser(name: string): boolean {
  return SEEN_BY_PARSER.has(name);
}

/** Whether this setting says as whom statements run. A plan may hold what depends on that. */
export function isIdentity(name: string): boolean {
  return name === 'role' || name === 'session_authorization';
}
