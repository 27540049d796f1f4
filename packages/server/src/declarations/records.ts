// Stores the declared items in the agents' database, so that they are replicated and backed up with what they describe.
// docs/internals/declarations.md has the format.

import { AGENT_ROLE } from '@understudy/core/cluster';
import type { Items, Plan, StartHistory } from '@understudy/core/declarations';
import type { Connection } from '@understudy/postgres/client';

const TABLE = 'understudy.declared_items';
/** Every other source is a file that a start reads. No member can have these names. */
const [APPLIED, SUPERSEDED] = ['(applied)', '(superseded)'];
/** Each start writes this key of its source, whose `xid` then says when that was. */
const LAST_START = '[]';
/** A start checks its password against each, which takes a millisecond. */
const MAX_SUPERSEDED_VALUES = 8;

const CREATE_SQL = `CREATE TABLE IF NOT EXISTS ${TABLE} (source text, key text, value text NOT NULL,
    xid bigint DEFAULT txid_current(), PRIMARY KEY (source, key, xid));
  ALTER TABLE ${TABLE} OWNER TO ${AGENT_ROLE}`;
const SUPERSEDE_SQL = `INSERT INTO ${TABLE} SELECT '${SUPERSEDED}', key, value FROM ${TABLE}
  WHERE source = '${APPLIED}' AND key = ANY ($1) AND value <> 'pending'`;
const PRUNE_SQL = `DELETE FROM ${TABLE} WHERE source = '${SUPERSEDED}' AND (key, xid) IN (SELECT key, xid FROM (
    SELECT key, xid, rank() OVER (PARTITION BY key ORDER BY xid DESC) FROM ${TABLE} WHERE source = '${SUPERSEDED}'
  ) AS ranked WHERE rank > ${MAX_SUPERSEDED_VALUES})`;

/** Which start reads its file. */
export interface Start {
  readonly source: string;
  /** The items to assume if the source has had no start. */
  readonly initialItems?: Items | undefined;
  /** See `StartHistory.onlyRecords`. */
  readonly onlyRecords?: boolean | undefined;
}

export interface Records {
  readonly applied: Items;
  /** Null without a start. */
  readonly history: StartHistory | null;
}

type Row = Readonly<Record<'source' | 'key' | 'value' | 'xid', string>>;
const toItems = (rows: readonly Row[]): Map<string, string> => new Map(rows.map(({ key, value }) => [key, value]));

export async function readRecords(connection: Connection, start: Start | undefined): Promise<Records> {
  const { name } = await connection.queryRow(`SELECT to_regclass('${TABLE}') AS name`);
  const rows = name === null ? [] : await connection.queryRows<keyof Row>(`SELECT * FROM ${TABLE} ORDER BY xid`);
  const applied = toItems(rows.filter(({ source }) => source === APPLIED));
  if (start === undefined) return { applied, history: null };
  const last = rows.find(({ source, key }) => source === start.source && key === LAST_START);
  // A new member's file is not news where another member has started with the same items.
  const isStarted = ({ source }: Row): boolean =>
    last ? source === start.source : source !== APPLIED && source !== SUPERSEDED;
  const items = new Map([...(last ? [] : (start.initialItems ?? [])), ...toItems(rows.filter(isStarted))]);
  items.delete(LAST_START);
  const superseded = new Map<string, string[]>();
  for (const { source, key, value, xid } of rows)
    if (source === SUPERSEDED && BigInt(xid) > BigInt(last?.xid ?? 0)) superseded.getOrInsert(key, []).push(value);
  return {
    applied,
    history: { items, superseded, isFirst: last === undefined, onlyRecords: start.onlyRecords ?? false },
  };
}

/** Stores what the plan has recorded. Call this in a transaction. */
export async function writeRecords(
  connection: Connection,
  { records, items }: Plan,
  { history }: Records,
  start: Start | undefined,
): Promise<void> {
  // A cluster whose files have never declared anything gets no table.
  if (records.size === 0 && (start === undefined || (history?.isFirst && items.size === 0))) return;
  await connection.query(CREATE_SQL);
  await connection.client.query(SUPERSEDE_SQL, [[...records.keys()]]);
  await connection.query(PRUNE_SQL);
  await change(connection, APPLIED, records);
  if (start === undefined) return;
  const before: Items = history?.isFirst === false ? history.items : new Map();
  const changed = [...before.keys(), ...items.keys()].filter(key => before.get(key) !== items.get(key));
  await change(
    connection,
    start.source,
    new Map(changed.map(key => [key, items.get(key) ?? null])).set(LAST_START, ''),
  );
}

/** A null value deletes its item. */
async function change(
  { client }: Connection,
  source: string,
  changes: ReadonlyMap<string, string | null>,
): Promise<void> {
  const [keys, values] = [[...changes.keys()], [...changes.values()]];
  await client.query(`DELETE FROM ${TABLE} WHERE source = $1 AND key = ANY ($2)`, [source, keys]);
  await client.query(
    `INSERT INTO ${TABLE} SELECT $1, * FROM unnest($2::text[], $3::text[]) AS item (key, value) WHERE value IS NOT NULL`,
    [source, keys, values],
  );
}
