// Reads the access rules of another server, for a standby cluster or an import.

import type { SourceConfiguration } from '@understudy/core/cluster';
import pg from 'pg';
import type { Connection } from '../client/connection.ts';
import { extractAccessRules } from '../config/extract-access-rules.ts';

export type SourceAccessRules = Pick<SourceConfiguration, 'accessRules' | 'accessProblem'>;

/** The files may lie outside the data directory, and a server starts without pg_ident.conf. */
const fileSql = (setting: string, mayBeMissing: boolean): string =>
  `pg_catalog.encode(pg_catalog.pg_read_binary_file(pg_catalog.current_setting('${setting}'), 0, 16777216, ${mayBeMissing}), 'hex')`;
const FILES_SQL = `SELECT ${fileSql('hba_file', false)} AS hba, ${fileSql('ident_file', true)} AS ident`;

/** Returns the rules, or why they cannot be read or enforced. Throws connection errors. */
export async function readSourceAccessRules(connection: Connection): Promise<SourceAccessRules> {
  const decode = (hex?: string | null): string => Buffer.from(hex ?? '', 'hex').toString();
  try {
    const { hba, ident } = await connection.queryRow(FILES_SQL);
    return extractAccessRules(decode(hba), decode(ident));
  } catch (error) {
    // These are the classes of insufficient_privilege and undefined_file.
    if (!(error instanceof pg.DatabaseError && /^(42|58)/.test(error.code ?? ''))) throw error;
    return { accessProblem: `the role cannot read its pg_hba.conf (${error.message})` };
  }
}
