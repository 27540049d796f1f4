// Decodes the part of a WAL record that all record types share: block references and the location of the main data.

import { concatBytes, RECORD_HEADER, toDataView, type WalRecord } from './reader.ts';

/** The IDs that begin the headers in a record's body, and the flags in block and image headers (xlogrecord.h). */
const BLOCK_ID = { lastBlock: 32, topLevel: 252, origin: 253, longData: 254, shortData: 255 };
const BLOCK = { forkMask: 0x0f, hasImage: 0x10, sameRelation: 0x80 };
const IMAGE = { hasHole: 0x01, compressedIn14: 0x02, compressed: 0x1c };

/** Identifies a relation's files, as `tablespace/database/file number`. */
export type RelationKey = string;

export interface RecordBody {
  /** The referenced blocks of main forks. */
  readonly blocks: readonly { readonly relation: RelationKey; readonly block: number }[];
  /** The record's main data. Only valid if the record references no block. */
  readonly data: DataView;
  readonly hasCompressedImage: boolean;
}

/**
 * Decodes a record's block references and main data, like DecodeXLogRecord in xlogreader.c. The body starts with a list
 * of headers, each of which declares a payload length. The list ends when the headers and their payloads add up to the
 * record's length. Returns null if a header is of an unknown kind.
 *
 * @param major PostgreSQL's major version. It matters only for a record with page images.
 */
export function decodeRecordBody({ fragments, totalBytes }: WalRecord, major?: number): RecordBody | null {
  const bytes = concatBytes(fragments);
  const view = toDataView(bytes);
  const compressed = major === 14 ? IMAGE.compressedIn14 : IMAGE.compressed;
  const blocks: RecordBody['blocks'][number][] = [];
  let relation = '';
  let hasCompressedImage = false;
  let offset: number = RECORD_HEADER.bytes;
  for (let payloadBytes = 0; offset + payloadBytes < totalBytes;) {
    const id = view.getUint8(offset++);
    if (id === BLOCK_ID.shortData || id === BLOCK_ID.longData)
      return {
        blocks,
        hasCompressedImage,
        data: toDataView(bytes.subarray(offset + (id === BLOCK_ID.shortData ? 1 : 4))),
      };
    if (id === BLOCK_ID.origin || id === BLOCK_ID.topLevel) {
      offset += id === BLOCK_ID.origin ? 2 : 4;
      continue;
    }
    if (id > BLOCK_ID.lastBlock) return null;
    const flags = view.getUint8(offset);
    payloadBytes += view.getUint16(offset + 1, true);
    offset += 3;
    if (flags & BLOCK.hasImage) {
      const imageFlags = view.getUint8(offset + 4);
      payloadBytes += view.getUint16(offset, true);
      hasCompressedImage ||= (imageFlags & compressed) !== 0;
      offset += imageFlags & IMAGE.hasHole && imageFlags & compressed ? 7 : 5;
    }
    if (!(flags & BLOCK.sameRelation)) {
      relation = readRelationKey(view, offset);
      offset += 12;
    }
    if ((flags & BLOCK.forkMask) === 0) blocks.push({ relation, block: view.getUint32(offset, true) });
    offset += 4;
  }
  return { blocks, hasCompressedImage, data: toDataView(bytes.subarray(0, 0)) };
}

/** Reads a RelFileLocator (relfilelocator.h). */
export function readRelationKey(view: DataView, offset: number): RelationKey {
  return `${view.getUint32(offset, true)}/${view.getUint32(offset + 4, true)}/${view.getUint32(offset + 8, true)}`;
}
