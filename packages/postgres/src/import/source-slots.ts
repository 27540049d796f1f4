// The replication slots that an import keeps on the external server (the "source") while it follows that server.

import { createHash } from 'node:crypto';
import { hostname } from 'node:os';
import pg from 'pg';
import { type Endpoint, queryOnce } from '../client/connection.ts';
import { runStatements } from './logical/catalog.ts';
import { isOutage, querySource } from './logical/obstacles.ts';

const QUERY_TIMEOUT_MS = 10_000;
const TERMINATION_TIMEOUT_MS = 5000;

export interface ImportSlot {
  readonly name: string;
  /** The database of a logical slot, which has a publication of the same name. Null for a physical slot. */
  readonly database: string | null;
  /** The WAL that the source keeps for the slot. */
  readonly retainedBytes: number;
}

/**
 * Returns the name of a physical import's slot or, with `database`, of a logical import's slot and publication. The
 * latter begin with the former. The names are deterministic, so that a later process finds what a killed one has left.
 */
export function importSlotName(dataDirectory: string, database?: string): string {
  const digest = (text: string): string => createHash('sha256').update(text).digest('hex').slice(0, 12);
  return `understudy_copy_${digest(`${hostname()},${dataDirectory}`)}${database === undefined ? '' : `_${digest(database)}`}`;
}

/** Lists the source's slots whose names match a regular expression. Throws connection errors. */
export async function listImportSlots(source: Endpoint, pattern: string): Promise<readonly ImportSlot[]> {
  const options = { applicationName: 'understudy_copy', timeoutMs: QUERY_TIMEOUT_MS };
  const sql = `SELECT slot_name, database,
        greatest(0, CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn() ELSE pg_current_wal_lsn() END - restart_lsn) AS bytes
      FROM pg_replication_slots WHERE slot_name ~ ${pg.escapeLiteral(pattern)} ORDER BY 1`;
  const [rows = []] = await queryOnce({ ...source, protocol: 'sql' }, options, sql);
  return rows.map(({ slot_name: name, database = null, bytes }) => ({
    name: name ?? '',
    database,
    retainedBytes: Number(bytes),
  }));
}

/**
 * Drops those slots with their publications, and in `databases` also the publications that have lost their slots. The
 * copy's server must be stopped. Throws connection errors.
 */
export async function dropImportSlots(
  source: Endpoint,
  pattern: string,
  databases: readonly string[] = [],
): Promise<void> {
  for (const { name, database } of await listImportSlots(source, pattern)) {
    const slot = `pg_replication_slots WHERE slot_name = ${pg.escapeLiteral(name)}`;
    await runStatements(
      database === null ? source : { ...source, database },
      [
        // After a lost link, a WAL sender may still hold the slot.
        `SELECT pg_terminate_backend(active_pid, ${TERMINATION_TIMEOUT_MS}) FROM ${slot}`,
        `SELECT pg_drop_replication_slot(slot_name) FROM ${slot}`,
        ...(database === null ? [] : [`DROP PUBLICATION IF EXISTS ${pg.escapeIdentifier(name)}`]),
      ],
      undefined,
      QUERY_TIMEOUT_MS + TERMINATION_TIMEOUT_MS,
    );
  }
  const sql = `SELECT format('DROP PUBLICATION %I', pubname) AS drop FROM pg_publication WHERE pubname ~ ${pg.escapeLiteral(pattern)}`;
  for (const database of databases) {
    // A database may be closed or dropped by now.
    const rows = await querySource<'drop'>({ ...source, database }, sql).catch((error: unknown) =>
      isOutage(error) ? Promise.reject(error) : [],
    );
    for (const { drop } of rows) await querySource({ ...source, database }, drop);
  }
}
