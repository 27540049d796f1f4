// Prepares the statements in pg_stat_activity for display.

import { fingerprintSql, removeStringConstants } from '@understudy/core/sql';

const MAX_STATEMENT_LENGTH = 1000;

/** Returns a text of pg_stat_activity without its constants, which may be secret, and without control characters. */
export function redactStatement(sql: string): string {
  return removeStringConstants(Buffer.from(fingerprintSql(sql) ?? sql))
    .replace(/[\s\p{Cc}]+/gu, ' ')
    .slice(0, MAX_STATEMENT_LENGTH);
}
