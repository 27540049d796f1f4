// Reads a default of the external server (the "source"). The session keeps the server's search path, so this file's SQL
// qualifies every name.

import type { Endpoint } from '../client/connection.ts';
import { querySource } from './logical/obstacles.ts';

/** Returns true if the server's own default_transaction_read_only is seen to be on. Throws connection errors. */
export async function isReadOnlyByDefault(source: Endpoint): Promise<boolean> {
  const [own] = await querySource<'setting' | 'source'>(
    { ...source, keepsSessionDefaults: true },
    "SELECT setting, source FROM pg_catalog.pg_settings WHERE name OPERATOR(pg_catalog.=) 'default_transaction_read_only'",
  );
  // A setting of this session's role or database hides the server's.
  return own?.setting === 'on' && !/user|database/.test(own.source);
}
