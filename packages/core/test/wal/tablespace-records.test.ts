import { describe, expect, test } from 'vitest';
import { clearTablespaceLocations, crc32c } from '../../src/wal/index.ts';

const PAGE_BYTES = 8192;
const SEGMENT_BYTES = 4 * PAGE_BYTES;
const START = 0x3000000n;

/** Builds a WAL record as laid out in xlogrecord.h. */
function record(manager: number, data: Buffer, info = 0): Buffer {
  const length =
    data.length < 256 ? Buffer.from([255, data.length]) : Buffer.concat([Buffer.from([254]), u32(data.length)]);
  const header = Buffer.alloc(24);
  header.writeUInt32LE(24 + length.length + data.length, 0);
  header[16] = info;
  header[17] = manager;
  const body = Buffer.concat([length, data]);
  return Buffer.concat([header, body]);
}

/** Returns a copy of the record with its link to the previous record and its checksum. */
function link(unlinked: Buffer, previousLsn: bigint): Buffer {
  const bytes = Buffer.from(unlinked);
  bytes.writeBigUInt64LE(previousLsn, 8);
  bytes.writeUInt32LE(crc32c(bytes.subarray(0, 20), crc32c(bytes.subarray(24))), 20);
  return bytes;
}

function u32(value: number): Buffer {
  const bytes = Buffer.alloc(4);
  bytes.writeUInt32LE(value);
  return bytes;
}

const createTablespace = (location: string): Buffer =>
  record(5, Buffer.concat([u32(16384), Buffer.from(`${location}\0`)]));
/** The patched record, in which the first byte of the path is zero. */
const createInPlace = (location: string): Buffer => createTablespace(`\0${location.slice(1)}`);
const otherRecord = (bytes: number): Buffer => record(10, Buffer.alloc(bytes - 24 - (bytes - 26 < 256 ? 2 : 5), 7));

/** Writes records consecutively onto the pages of this many segments. */
function layOut(records: readonly Buffer[], segments: number): readonly Buffer[] {
  const wal = Buffer.alloc(segments * SEGMENT_BYTES);
  let at = 0;
  const enter = (remaining: number): void => {
    const isFirst = at % SEGMENT_BYTES === 0;
    wal.writeUInt16LE(0xd118, at);
    wal.writeUInt16LE((remaining > 0 ? 1 : 0) | (isFirst ? 2 : 0), at + 2);
    wal.writeBigUInt64LE(START + BigInt(at), at + 8);
    wal.writeUInt32LE(remaining, at + 16);
    if (isFirst) wal.writeUInt32LE(PAGE_BYTES, at + 36);
    at += isFirst ? 40 : 24;
  };
  let previousLsn = 0n;
  for (const unlinked of records) {
    at = Math.ceil(at / 8) * 8;
    if (at % PAGE_BYTES === 0) enter(0);
    const each = link(unlinked, previousLsn);
    previousLsn = START + BigInt(at);
    for (let done = 0; done < each.length && at < wal.length;) {
      if (at % PAGE_BYTES === 0) enter(each.length - done);
      const part = each.subarray(done, done + PAGE_BYTES - (at % PAGE_BYTES));
      part.copy(wal, at);
      done += part.length;
      at += part.length;
    }
  }
  return Array.from({ length: segments }, (_, i) => wal.subarray(i * SEGMENT_BYTES, (i + 1) * SEGMENT_BYTES));
}

/** Patches each segment separately, as happens during recovery. */
async function patchEach(segments: readonly Buffer[]): Promise<readonly Uint8Array[]> {
  const whole = segments.map(each => Buffer.from(each));
  const fetchSegment = async (i: number): Promise<Buffer | null> => (whole[i] ? Buffer.from(whole[i]) : null);
  return await Promise.all(
    whole.map((each, i) =>
      clearTablespaceLocations(
        Buffer.from(each),
        () => fetchSegment(i - 1),
        () => fetchSegment(i + 1),
      ),
    ),
  );
}

/** Returns the first differing byte of each pair of segments that differ. */
function findDifferences(some: readonly Uint8Array[], others: readonly Buffer[]): readonly string[] {
  return some.flatMap((each, i) =>
    others[i]!.equals(each) ? [] : [`segment ${i}, byte ${each.findIndex((byte, at) => byte !== others[i]![at])}`],
  );
}

describe('CREATE TABLESPACE in the WAL of a copy', () => {
  /** Returns filler records that leave `free` bytes of the first segment for the record under test. */
  const before = (free: number): readonly Buffer[] => {
    const room = SEGMENT_BYTES - 40 - 3 * 24 - free;
    return [otherRecord(9000), otherRecord(room - 9000)];
  };

  test.each(['/mnt/fast', `/mnt/${'long/'.repeat(80)}`])(
    'has its location cleared at any position of the record (%s)',
    async location => {
      for (let free = 8; free <= 600; free += 8) {
        const [original, patched] = [createTablespace(location), createInPlace(location)].map(each =>
          layOut([...before(free), each, otherRecord(100), otherRecord(20_000)], 2),
        );
        expect([free, findDifferences(await patchEach(original!), patched!)]).toEqual([free, []]);
      }
    },
  );

  test('leaves other records unchanged, including ones that span a whole segment or were never finished', async () => {
    const drop = record(5, u32(16384), 0x10);
    const [original, patched] = [createTablespace, createInPlace].map(make =>
      layOut([otherRecord(100), otherRecord(3 * SEGMENT_BYTES), drop, make('/mnt/fast')], 4),
    );
    expect(findDifferences(await patchEach(original!), patched!)).toEqual([]);
    // The server crashed in the middle of a record, so another record starts on the next page.
    const [torn, expected] = [createTablespace, createInPlace].map(make => {
      const [segment] = layOut([otherRecord(PAGE_BYTES)], 1);
      segment!.writeUInt16LE(8, PAGE_BYTES + 2);
      const first = link(make('/mnt/slow'), 0n);
      Buffer.concat([first, link(make('/mnt/fast'), START + BigInt(PAGE_BYTES + 24))]).copy(segment!, PAGE_BYTES + 24);
      return segment!;
    });
    expect(findDifferences(await patchEach([torn!]), [expected!])).toEqual([]);
  });
});
