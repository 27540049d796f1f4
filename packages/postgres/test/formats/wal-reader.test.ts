import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { crc32c } from '@understudy/core/wal';
import { afterEach, beforeEach, expect, test } from 'vitest';
import { readWalEndFromFiles } from '../../src/formats/wal-reader.ts';

const SEGMENT_BYTES = 1_048_576;
const PAGE_BYTES = 8192;
const SYSTEM_ID = 42n;
const CONTINUES = 1;
const LONG = 2;
const OVERWRITES_RECORD = 8;

/** Builds the second WAL segment the way PostgreSQL writes it. */
class Wal {
  readonly bytes: Buffer = Buffer.alloc(SEGMENT_BYTES);
  #at = 0;
  #previous = 0n;

  get lsn(): bigint {
    return BigInt(SEGMENT_BYTES + this.#at);
  }

  /** Appends a record. With `lostFrom`, it is aborted at the first page boundary after that many bytes. */
  record(payloadBytes: number, lostFrom: number = Number.POSITIVE_INFINITY): void {
    if (this.#at % PAGE_BYTES === 0) this.#page(0, 0);
    const bytes = Buffer.alloc(24 + payloadBytes, 7);
    bytes.writeUInt32LE(bytes.length, 0);
    bytes.writeBigUInt64LE(this.#previous, 8);
    bytes.writeUInt16LE(10 << 8, 16);
    bytes.writeUInt32LE(crc32c(bytes.subarray(0, 20), crc32c(bytes.subarray(24))), 20);
    const start = this.lsn;
    for (let done = 0; done < bytes.length;) {
      if (this.#at % PAGE_BYTES === 0) {
        if (done >= lostFrom) return this.#page(OVERWRITES_RECORD, 0);
        this.#page(CONTINUES, bytes.length - done);
      }
      const part = bytes.subarray(done, done + PAGE_BYTES - (this.#at % PAGE_BYTES));
      part.copy(this.bytes, this.#at);
      done += part.length;
      this.#at += part.length;
    }
    this.#previous = start;
    this.#at = Math.ceil(this.#at / 8) * 8;
  }

  #page(info: number, restBytes: number): void {
    const isFirst = this.#at === 0;
    const page = this.bytes.subarray(this.#at);
    page.writeUInt16LE(0xd118, 0);
    page.writeUInt16LE(info | (isFirst ? LONG : 0), 2);
    page.writeUInt32LE(1, 4);
    page.writeBigUInt64LE(this.lsn, 8);
    page.writeUInt32LE(restBytes, 16);
    if (isFirst) {
      page.writeBigUInt64LE(SYSTEM_ID, 24);
      page.writeUInt32LE(SEGMENT_BYTES, 32);
      page.writeUInt32LE(PAGE_BYTES, 36);
    }
    this.#at += isFirst ? 40 : 24;
  }
}

let directory: string;

beforeEach(() => {
  directory = mkdtempSync(join(tmpdir(), 'understudy-test-'));
  for (const name of ['global', 'pg_wal']) mkdirSync(join(directory, name));
});

afterEach(() => rmSync(directory, { recursive: true, force: true }));

async function readEnd({ bytes }: Wal, systemId: bigint = SYSTEM_ID) {
  const control = Buffer.alloc(8192);
  control.writeBigUInt64LE(systemId, 0);
  control.writeUInt32LE(1800, 8);
  control.writeInt32LE(5, 16);
  control.writeBigUInt64LE(BigInt(SEGMENT_BYTES + 40), 40);
  control.writeUInt32LE(1, 48);
  writeFileSync(join(directory, 'global', 'pg_control'), control);
  writeFileSync(join(directory, 'pg_wal', '000000010000000000000001'), bytes);
  return await readWalEndFromFiles(directory);
}

test('the WAL ends after the last complete record, across pages', async () => {
  const wal = new Wal();
  for (const bytes of [10, 30_000, 0, 8100, 5]) wal.record(bytes);
  expect(await readEnd(wal)).toEqual({ timeline: 1, lsn: wal.lsn });
});

test('ignores a record that is partly missing or stale', async () => {
  const wal = new Wal();
  wal.record(100);
  const { lsn } = wal;
  wal.record(20_000);
  wal.bytes.fill(0, Number(wal.lsn) - SEGMENT_BYTES - 100);
  expect(await readEnd(wal)).toEqual({ timeline: 1, lsn });
});

test('includes the records after one that a crashed primary aborted', async () => {
  const wal = new Wal();
  wal.record(100);
  wal.record(20_000, 8000);
  wal.record(50);
  expect(await readEnd(wal)).toEqual({ timeline: 1, lsn: wal.lsn });
});

test('returns null for empty WAL, and for WAL of another cluster', async () => {
  const wal = new Wal();
  expect(await readEnd(wal)).toBeNull();
  wal.record(100);
  expect(await readEnd(wal, 43n)).toBeNull();
});
