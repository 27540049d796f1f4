// The record from which an import continues after a kill or a restart, without asking its source server. It exists from
// the time when the copy follows until the cluster's state is stored. It has no password of the source's login.

import { deserialize, serialize } from 'node:v8';
import { formatSourceAddress, type PostgresSettings, UnderstudyError } from '@understudy/core/cluster';
import { describeParseError } from '@understudy/core/schemas';
import { readIfExists } from '@understudy/os';
import { writeFileDurably } from '@understudy/store';
import type { ClusterPaths } from '../cluster-dir/paths.ts';
import type { ImportPlan, ImportSource } from './import-checks.ts';
import { getImportRecordSchema, type ImportRecord } from './import-record-schema.ts';
import type { SourceEndpoint } from './server-url.ts';

const SCHEMA = 1;

/** Returns null if there is no record. Throws `format-unknown`. */
export async function readImportRecord({ importRecord }: ClusterPaths): Promise<ImportRecord | null> {
  const text = await readIfExists(importRecord);
  if (!text) return null;
  try {
    const { schema, record } = deserialize(Buffer.from(text, 'base64')) as { schema: number; record: ImportRecord };
    if (schema !== SCHEMA) throw new Error('another version has written it');
    return getImportRecordSchema(record.plan.logicalCopy !== null).parse(record);
  } catch (error) {
    throw new UnderstudyError('format-unknown', { what: importRecord, why: describeParseError(error) });
  }
}

/**
 * Returns what an interrupted import of this server has recorded, or null. The server is not asked, because it may be
 * gone. Throws `format-unknown`, and `server-uncopyable` if the copy cannot continue from another address.
 */
export async function recallImport(
  paths: ClusterPaths,
  endpoint: SourceEndpoint,
  operatorSettings: PostgresSettings,
): Promise<{ readonly server: ImportSource; readonly plan: ImportPlan; readonly major: number } | null> {
  const [record, address] = [await readImportRecord(paths), formatSourceAddress(endpoint)];
  if (record === null) return null;
  const { server, tls, plan, major, decidedAtMs } = record;
  if (server.displayAddress === address)
    return {
      server: { ...server, endpoint: endpoint.isTlsGuessed ? { ...endpoint, tls } : endpoint },
      plan: { ...plan, inspection: { ...plan.inspection, operatorSettings } },
      major,
    };
  // A physical copy can follow another server with the same history.
  if (plan.logicalCopy === null && decidedAtMs === null) return null;
  throw new UnderstudyError('server-uncopyable', {
    server: address,
    why: `${paths.root} holds a copy of ${server.displayAddress}. Name that server, or delete the copy with \`understudy destroy\``,
  });
}

/** Returns a function that replaces the record durably. Overlapping calls take effect in their order. */
export function createImportRecordWriter({ importRecord }: ClusterPaths): (record: ImportRecord) => Promise<void> {
  let last = Promise.resolve();
  return record => {
    // JSON has no maps, sets or 64-bit integers.
    const text = serialize({ schema: SCHEMA, record }).toString('base64');
    const write = (): Promise<void> => writeFileDurably(importRecord, text, 0o600);
    last = last.then(write, write);
    return last;
  };
}
