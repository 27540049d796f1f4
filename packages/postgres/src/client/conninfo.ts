// Formats and parses libpq connection strings.

/**
 * The options of a libpq connection string (`key='value' …`), as found in primary_conninfo and
 * pg_stat_wal_receiver.conninfo.
 */
export type Conninfo = Readonly<Record<string, string>>;

/** Writes a libpq connection string with every value quoted. */
export function formatConninfo(options: Conninfo): string {
  return Object.entries(options)
    .map(([key, value]) => `${key}='${value.replace(/[\\']/g, '\\$&')}'`)
    .join(' ');
}

/**
 * Parses a libpq connection string with quoted or unquoted values (conninfo_parse in fe-connect.c). Text that is not an
 * option is skipped.
 */
export function parseConninfo(text: string): Conninfo {
  const options: Record<string, string> = {};
  for (const match of text.matchAll(/(\w+)\s*=\s*(?:'((?:\\.|[^'\\])*)'|((?:\\.|[^\s\\])*))/gs)) {
    const key = match[1];
    if (key !== undefined) options[key] = (match[2] ?? match[3] ?? '').replace(/\\(.)/gs, '$1');
  }
  return options;
}

/** Formats session settings for libpq's `options` and for PGOPTIONS, in which a backslash escapes a space. */
export function formatSessionOptions(settings: Readonly<Record<string, string>>): string {
  return Object.entries(settings)
    .map(([name, value]) => `-c ${name}=${value.replace(/[\\ ]/g, '\\$&')}`)
    .join(' ');
}
