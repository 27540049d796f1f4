// The settings that limit which sessions can share a prepared statement: those that affect parsing, and those that
// select the role.

/**
 * The settings that affect parsing. Constants are converted to values at parse time, so sessions can share a prepared
 * statement only if they have the same values for these settings.
 */
export const PARSER_SETTINGS: ReadonlySet<string> = new Set([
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

/** Returns true if the setting affects how statements are parsed. */
export function isParserSetting(name: string): boolean {
  return PARSER_SETTINGS.has(name);
}

/** Returns true if the setting selects the role that runs statements. A cached plan can depend on the role. */
export function isRoleSetting(name: string): boolean {
  return name === 'role' || name === 'session_authorization';
}
