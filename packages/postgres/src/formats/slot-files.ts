// Reads and writes the replication slots of a stopped server, as files in its data directory.

import { join } from 'node:path';
import {
  formatBytes,
  formatLsn,
  type LogicalSlotFiles,
  type Lsn,
  parseLsn,
  SLOT_FILE_PATH,
} from '@understudy/core/cluster';
import { crc32c } from '@understudy/core/wal';
import {
  makePrivateDirectory,
  nullIfMissing,
  type OsAccount,
  readIfExists,
  syncDirectory,
  writeFileAtomically,
} from '@understudy/os';
import { readdir, readFile, rename, rm } from '@understudy/os/fs';
import type { MemberPaths } from './layout.ts';

/** Offsets in pg_replslot/NAME/state. They are the same from PostgreSQL 15 to 19 (ReplicationSlotOnDisk in slot.c). */
const STATE_OFFSETS = { database: 80, persistency: 84, restartLsn: 96, confirmedLsn: 112 } as const;
/** More of the same layout, from PostgreSQL 17 to 19. The checksum covers everything after itself. */
const SYNC_OFFSETS = { checksum: 4, checksummed: 8, synced: 193, failover: 194 } as const;
/** The value of `persistency` for a slot that survives a restart (RS_PERSISTENT in slot.h). */
const PERSISTENT = 0;
/** The files travel in the cluster state, and etcd accepts values of up to 1.5 MiB. A slot normally needs 400 bytes. */
const MAX_HANDOVER_BYTES = 256 * 1024;

interface SlotState {
  readonly name: string;
  readonly restartLsn: Lsn;
  readonly confirmedLsn: Lsn;
  readonly isLogical: boolean;
}

async function readSlotStates(dataDirectory: string): Promise<readonly SlotState[]> {
  const names = await listDirectory(join(dataDirectory, 'pg_replslot'));
  const states: SlotState[] = [];
  for (const name of names.filter(name => SLOT_FILE_PATH.test(statePath(name)))) {
    const content = await readFile(join(dataDirectory, statePath(name)));
    if (content.readUInt32LE(STATE_OFFSETS.persistency) !== PERSISTENT) continue;
    states.push({
      name,
      isLogical: content.readUInt32LE(STATE_OFFSETS.database) !== 0,
      restartLsn: content.readBigUInt64LE(STATE_OFFSETS.restartLsn),
      confirmedLsn: content.readBigUInt64LE(STATE_OFFSETS.confirmedLsn),
    });
  }
  return states;
}

function statePath(slotName: string): string {
  return `pg_replslot/${slotName}/state`;
}

async function listDirectory(path: string): Promise<readonly string[]> {
  return (await readdir(path).catch(nullIfMissing)) ?? [];
}

/**
 * Reads the valid logical slots of a primary that has shut down. Throws RangeError if the files are too large to
 * hand over.
 *
 * Decoding needs two kinds of files besides the slot's state:
 *
 * - The first serialized snapshot at or after restart_lsn. Without it, decoding waits for the transactions that were
 *   running at that point, and silently skips those that began in the meantime (SnapBuildFindSnapshot in snapbuild.c,
 *   and findings/copied-slot-skips-a-transaction.sh).
 * - The mappings of catalogs that were rewritten, for example by VACUUM FULL (rewriteheap.c).
 */
export async function readLogicalSlotFiles(dataDirectory: string): Promise<LogicalSlotFiles> {
  const states = (await readSlotStates(dataDirectory)).filter(state => state.isLogical && state.restartLsn > 0n);
  if (states.length === 0) return { slots: [], files: {} };
  const list = async (folder: string): Promise<readonly string[]> =>
    (await listDirectory(join(dataDirectory, folder)))
      .map(name => `${folder}/${name}`)
      .filter(path => SLOT_FILE_PATH.test(path));
  const snapshots = (await list('pg_logical/snapshots'))
    .map(path => ({ path, lsn: parseLsn(path.replace(/^.*\/(\w+)-(\w+)\.snap$/, '$1/$2')) }))
    .sort((a, b) => (a.lsn < b.lsn ? -1 : 1));
  const paths = new Set([
    ...states.map(({ name }) => statePath(name)),
    ...states.flatMap(({ restartLsn }) => snapshots.find(({ lsn }) => lsn >= restartLsn)?.path ?? []),
    ...(await list('pg_logical/mappings')),
  ]);
  const files: Record<string, string> = {};
  let totalBytes = 0;
  for (const path of paths) {
    const content = await readFile(join(dataDirectory, path));
    totalBytes += path.length + content.length;
    if (totalBytes > MAX_HANDOVER_BYTES)
      throw new RangeError(
        `the slots' files in pg_replslot and pg_logical are larger than ${formatBytes(MAX_HANDOVER_BYTES)}, the most that Understudy copies`,
      );
    files[path] = content.toString('base64');
  }
  const slots = states.map(({ name, restartLsn, confirmedLsn }) => ({
    name,
    restartLsn: formatLsn(restartLsn),
    confirmedLsn: formatLsn(confirmedLsn),
  }));
  return { slots, files };
}

/** Removes slots from a stopped server. */
export async function removeSlotFiles(dataDirectory: string, names: readonly string[]): Promise<void> {
  for (const name of names) await rm(join(dataDirectory, 'pg_replslot', name), { recursive: true, force: true });
  await syncDirectory(join(dataDirectory, 'pg_replslot'));
}

/** Durably writes logical slots into a stopped server, replacing slots of the same names. */
export async function writeLogicalSlotFiles(
  account: OsAccount | null,
  dataDirectory: string,
  { slots, files }: LogicalSlotFiles,
): Promise<void> {
  const write = (path: string, content: string): Promise<void> =>
    writeFileAtomically(account, join(dataDirectory, path), Buffer.from(content, 'base64'));
  for (const [path, content] of Object.entries(files)) if (path.startsWith('pg_logical/')) await write(path, content);
  for (const { name } of slots) {
    const content = files[statePath(name)];
    if (content === undefined) continue;
    // PostgreSQL does not start if a slot's directory has no state file, but it removes a directory that ends in .tmp.
    const directory = join(dataDirectory, 'pg_replslot', name);
    await makePrivateDirectory(account, `${directory}.tmp`);
    await write(statePath(`${name}.tmp`), content);
    await removeSlotFiles(dataDirectory, [name]);
    await rename(`${directory}.tmp`, directory);
  }
  await syncDirectory(join(dataDirectory, 'pg_replslot'));
}

/**
 * Turns the failover slots of a stopped primary into synchronized copies, before it starts as a replica (PostgreSQL 17
 * and later). PostgreSQL then updates them from the next primary, or drops them if that primary lacks them. A copy that
 * was made afresh would be unusable until the consumer had read past the change of the primary.
 */
export async function convertFailoverSlotsToCopies(account: OsAccount | null, dataDirectory: string): Promise<void> {
  for (const { name } of (await readSlotStates(dataDirectory)).filter(state => state.isLogical)) {
    const path = join(dataDirectory, statePath(name));
    const content = await readFile(path);
    if (content[SYNC_OFFSETS.failover] !== 1 || content[SYNC_OFFSETS.synced] !== 0) continue;
    content[SYNC_OFFSETS.synced] = 1;
    content.writeUInt32LE(crc32c(content.subarray(SYNC_OFFSETS.checksummed)), SYNC_OFFSETS.checksum);
    await writeFileAtomically(account, path, content);
  }
}

const FORMER_PRIMARY_SLOTS_FILE = 'former-primary-slots.json';

/**
 * Records the restart_lsn of a stopped server's slots as belonging to the primary's role. PostgreSQL does not
 * distinguish such slots from those that a user creates on a replica. With `names`, only those slots are recorded, in
 * addition to the earlier record.
 */
export async function recordFormerPrimarySlots(paths: MemberPaths, names?: readonly string[]): Promise<void> {
  const { dataDirectory, memberDirectory } = paths;
  const states = (await readSlotStates(dataDirectory)).filter(({ name }) => names?.includes(name) ?? true);
  if (states.length === 0) return;
  const slots = new Map(names === undefined ? [] : await readFormerPrimarySlots(paths));
  for (const { name, restartLsn } of states) slots.set(name, restartLsn);
  const entries = [...slots].map(([name, restartLsn]) => [name, formatLsn(restartLsn)]);
  await writeFileAtomically(null, join(memberDirectory, FORMER_PRIMARY_SLOTS_FILE), JSON.stringify(entries));
}

/** Returns what `recordFormerPrimarySlots` last recorded, by slot name. */
export async function readFormerPrimarySlots({ memberDirectory }: MemberPaths): Promise<ReadonlyMap<string, Lsn>> {
  const text = (await readIfExists(join(memberDirectory, FORMER_PRIMARY_SLOTS_FILE))) || '[]';
  return new Map((JSON.parse(text) as [string, string][]).map(([name, lsn]) => [name, parseLsn(lsn)]));
}
