// Stores the declared items in the agents' database, so that they are replicated and backed up with what they describe.
// docs/internals/declarations.md has the format.

import { AGENT_ROLE } from '@understudy/core/cluster';
import type { Items } from '@understudy/core/declarations';
import type { Connection } from '@understudy/postgres/client';

/** The source of the items that were applied last. Every other source is a file that a start reads. */
export const APPLIED = '';

const TABLE = 'understudy.declared_items';

/** Returns the items by source. */
export async function readRecords(connection: Connection): Promise<ReadonlyMap<string, Items>> {
  const { name } = await connection.queryRow(`SELECT to_regclass('${TABLE}') AS name`);
  const rows = name === null ? [] : await connection.queryRows<'source' | 'key' | 'value'>(`SELECT * FROM ${TABLE}`);
  const records = new Map<string, Map<string, string>>();
  for (const { source, key, value } of rows) records.getOrInsertComputed(source, () => new Map()).set(key, value);
  return records;
}

/** Call this in a transaction. A null value deletes its item. */
export async function writeRecords(
  connection: Connection,
  source: string,
  changes: ReadonlyMap<string, string | null>,
): Promise<void> {
  if (changes.size === 0) return;
  await connection.query(`CREATE TABLE IF NOT EXISTS ${TABLE} (source text, key text, value text NOT NULL, PRIMARY KEY (source, key));
    ALTER TABLE ${TABLE} OWNER TO ${AGENT_ROLE}`);
  const [keys, values] = [[...changes.keys()], [...changes.values()]];
  await connection.client.query(`DELETE FROM ${TABLE} WHERE source = $1 AND key = ANY ($2)`, [source, keys]);
  await connection.client.query(
    `INSERT INTO ${TABLE} SELECT $1, * FROM unnest($2::text[], $3::text[]) AS item (key, value) WHERE value IS NOT NULL`,
    [source, keys, values],
  );
}

/** Returns the changes that turn `before` into `after`. */
export function diffItems(before: Items, after: Items): ReadonlyMap<string, string | null> {
  const keys = new Set([...before.keys(), ...after.keys()]);
  return new Map(
    keys.values().flatMap(key => (before.get(key) === after.get(key) ? [] : [[key, after.get(key) ?? null] as const])),
  );
}
