// Removes the slots of an import from its source server, also after the import's process was killed.

import { formatSourceAddress, objectShape, parseJsonWithShape, UnderstudyError } from '@understudy/core/cluster';
import { isAccessible } from '@understudy/os';
import { readdir, readFile, rm } from '@understudy/os/fs';
import type { Endpoint } from '@understudy/postgres/client';
import {
  dropImportSlots,
  formatSubscriptionName,
  readResumableSystemId,
  SubscriptionHandover,
  stopLeftoverPostmaster,
} from '@understudy/postgres/external';
import { memberPaths, stagingDirectoryPath } from '@understudy/postgres/formats';
import { removeMemberDirectory } from '@understudy/postgres/instance';
import { writeFileDurably } from '@understudy/store';
import { type ClusterPaths, memberDirectory } from '../cluster-dir/paths.ts';
import { readImportRecord } from './import-record.ts';

interface SlotRecord {
  readonly source: Endpoint;
  /** A regular expression for the slots' names. */
  readonly pattern: string;
}

const RECORD_SHAPE = objectShape({ source: objectShape({ host: 'string', port: 'number' }), pattern: 'string' });

/** Throws `format-unknown`. A missing pattern would be quoted as an empty one, which matches every slot. */
async function readRecord({ importSource }: ClusterPaths): Promise<SlotRecord | null> {
  if (!(await isAccessible(importSource))) return null;
  const text = await readFile(importSource, 'utf8');
  try {
    return parseJsonWithShape<SlotRecord>(text, RECORD_SHAPE);
  } catch (error) {
    // A SyntaxError may quote the source's password.
    const why = error instanceof RangeError ? error.message : 'it is not JSON';
    throw new UnderstudyError('format-unknown', { what: importSource, why });
  }
}

/** Records where slots are about to be created. The slots of an earlier record for another place are dropped first. */
export async function recordImportSlots(
  paths: ClusterPaths,
  record: SlotRecord,
  warn: (message: string) => void,
): Promise<void> {
  const placeOf = ({ source, pattern }: SlotRecord): string => `${formatSourceAddress(source)} ${pattern}`;
  if (placeOf((await readRecord(paths)) ?? record) !== placeOf(record)) await releaseImportSlots(paths, warn);
  await writeFileDurably(paths.importSource, JSON.stringify(record), 0o600);
}

/**
 * Drops the recorded slots, if any, and the publications in `databases`. If that fails, or the source is known to be
 * gone, the record stays, and `warn` gets the SQL that drops the slots.
 */
export async function releaseImportSlots(
  paths: ClusterPaths,
  warn: (message: string) => void,
  {
    isSourceGone,
    databases,
  }: { readonly isSourceGone?: boolean | undefined; readonly databases?: readonly string[] } = {},
): Promise<void> {
  const record = await readRecord(paths);
  if (record === null) return;
  const dropped = isSourceGone
    ? Promise.reject(new Error('the old server does not answer'))
    : dropImportSlots(record.source, record.pattern, databases);
  await dropped.then(
    () => rm(paths.importSource, { force: true }),
    (error: Error) =>
      warn(
        `Warning: the copy's slot could not be dropped (${error.message}), and keeps WAL on ${formatSourceAddress(record.source)} until you run there: SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE slot_name ~ '${record.pattern}'`,
      ),
  );
}

/** Returns the directory of the member that holds a copy which can continue, or null. */
export async function findResumableCopy(paths: ClusterPaths): Promise<string | null> {
  const record = await readImportRecord(paths);
  return record === null ? await findFollowingStandby(paths) : memberDirectory(paths, record.member);
}

async function findFollowingStandby(paths: ClusterPaths): Promise<string | null> {
  for (const id of (await isAccessible(paths.members)) ? await readdir(paths.members) : [])
    if ((await readResumableSystemId(memberPaths(memberDirectory(paths, id)))) !== null)
      return memberDirectory(paths, id);
  return null;
}

/** Stops the server that a killed import has left running, which may hold its member's port. */
export async function stopLeftoverImport(paths: ClusterPaths): Promise<void> {
  const record = await readImportRecord(paths);
  if (record?.result !== null) return;
  const member = memberPaths(memberDirectory(paths, record.member));
  await stopLeftoverPostmaster(record.plan.logicalCopy ? member.dataDirectory : stagingDirectoryPath(member));
}

/** Gives up an import that does not run: deletes its following copy, and drops its slots. Touches no member's data. */
export async function abandonImport(paths: ClusterPaths, warn: (message: string) => void): Promise<void> {
  // A damaged record must not keep the operator from giving up.
  const record = await readImportRecord(paths).catch(() => null);
  const unfinished = record?.result === null ? record : null;
  await rm(paths.importRecord, { force: true });
  const directory = unfinished ? memberDirectory(paths, unfinished.member) : await findFollowingStandby(paths);
  if (directory !== null) await removeMemberDirectory(directory);
  await rm(paths.importAccess, { force: true });
  const source = (await readRecord(paths))?.source;
  if (unfinished && source) {
    const handover = new SubscriptionHandover(source, unfinished.disabled);
    await handover.undo();
    for (const each of handover.disabled)
      warn(`Warning: the cutover has disabled the subscription ${formatSubscriptionName(each)} on the old server`);
  }
  const databases = unfinished?.plan.logicalCopy ? unfinished.knowledge.source.databases.map(({ name }) => name) : [];
  await releaseImportSlots(paths, warn, { databases });
}
