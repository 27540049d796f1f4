// Stands in for an `archive.json` that a lifecycle rule has deleted. It is an archive's oldest object, so it goes
// first.

import { isOwnObjectName } from '@understudy/core/archive';
import { decompressArchiveObject } from './compression.ts';
import { type ArchivedClusterIdentity, parseRecord, toJson } from './records.ts';
import { type ArchiveStorage, listNames, OWNER_FILE, POSITION_FILE } from './storage/storage.ts';

/** The cluster's ID in an identity that was derived from the WAL. */
export const UNKNOWN_OWNER_ID = '';

/** A whole segment, or its first part. */
const SEGMENT_START = /\/[0-9A-F]{24}(\.00000000-\w+)?\.\w+$/;
/** The offsets of xlp_sysid and xlp_seg_size in a segment's first page (XLogLongPageHeaderData in xlog_internal.h). */
const [SYSTEM_ID_OFFSET, SEGMENT_SIZE_OFFSET] = [24, 32];

/** Returns the identity that the newest WAL shows, or null if the storage has no archive. Throws `ArchiveError`. */
export async function deriveOwnerFromWal(storage: ArchiveStorage): Promise<ArchivedClusterIdentity | null> {
  if ((await storage.read(POSITION_FILE)) === null) return null;
  const names = (await listNames(storage, 'wal/')).filter(name => isOwnObjectName(name) && SEGMENT_START.test(name));
  for (const name of names.sort().reverse()) {
    const stored = await storage.read(name);
    const page = stored && (await decompressArchiveObject(name, stored));
    if (page === null || page.length < SEGMENT_SIZE_OFFSET + 4) continue;
    const [systemId, segmentBytes] = [
      String(page.readBigUInt64LE(SYSTEM_ID_OFFSET)),
      page.readUInt32LE(SEGMENT_SIZE_OFFSET),
    ];
    const owner = { schema: 1, id: UNKNOWN_OWNER_ID, cluster: 'unknown', systemId, segmentBytes };
    return parseRecord('owner', OWNER_FILE, toJson(owner));
  }
  return null;
}
