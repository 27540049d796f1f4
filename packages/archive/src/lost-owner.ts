// Stands in for an `archive.json` that is lost. It is an archive's oldest object, so a lifecycle rule reaches it first.

import { isOwnObjectName } from '@understudy/core/archive';
import { nullIfThrows } from '@understudy/os';
import { decompressArchiveObject } from './compression.ts';
import { type ArchivedClusterIdentity, parseRecord, toJson } from './records.ts';
import {
  ArchiveError,
  type ArchiveStorage,
  listNames,
  nullIfUnreadable,
  OWNER_FILE,
  POSITION_FILE,
} from './storage/storage.ts';

/** The cluster's ID in an identity that was derived from the WAL. */
export const UNKNOWN_OWNER_ID = '';

/** A whole segment, or its first part. */
const SEGMENT_START = /\/[0-9A-F]{24}(\.00000000-\w+)?\.\w+$/;
/** The offsets of xlp_sysid and xlp_seg_size in a segment's first page (XLogLongPageHeaderData in xlog_internal.h). */
const [SYSTEM_ID_OFFSET, SEGMENT_SIZE_OFFSET] = [24, 32];

/**
 * Reads a JSON record. Returns null if it is missing, cold, or damaged so that it is no JSON. Other JSON than expected
 * may be that of a newer release, so the caller must refuse it.
 */
export async function readUnlessLost(storage: ArchiveStorage, name: string): Promise<Buffer | null> {
  const content = await storage.read(name).catch((error: unknown) => {
    if (error instanceof ArchiveError && error.code === 'archive-key-missing') throw error;
    return nullIfUnreadable(error);
  });
  return content && nullIfThrows(() => JSON.parse(content.toString())) === null ? null : content;
}

/** Returns the identity that the newest WAL shows, or null if the storage has no archive. Throws `ArchiveError`. */
export async function deriveOwnerFromWal(storage: ArchiveStorage): Promise<ArchivedClusterIdentity | null> {
  if ((await storage.read(POSITION_FILE)) === null) return null;
  const names = (await listNames(storage, 'wal/')).filter(name => isOwnObjectName(name) && SEGMENT_START.test(name));
  for (const name of names.sort().reverse()) {
    const page = await storage
      .read(name)
      .then(stored => stored && decompressArchiveObject(name, stored))
      .catch(nullIfUnreadable);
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
