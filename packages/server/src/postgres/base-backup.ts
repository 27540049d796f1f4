import { once } from 'node:events';
import type { Socket } from 'node:net';
import { Backend, FrameScanner, HEADER_BYTES } from '@understudy/wire';
import pg from 'pg';
import { type BackupPiece, BackupStreamReader, baseBackupCommand } from './backup-stream.ts';
import type { Connection } from './connection.ts';
import { PostgresError } from './errors.ts';
import { giveBack } from './spent-memory.ts';
import type { Tablespace } from './tablespaces.ts';

/** Takes what arrives; while `write` is false the sender is held back until the next `onDrain`. */
export interface BackupSink {
  /** Estimated size of the data directory, told before the first byte. */
  begin(bytesTotal: number): void;
  /** The archive of a tablespace begins, or that of the data directory (null), which is the last. Throws where tablespaces cannot be kept. */
  beginArchive(tablespace: Tablespace | null): void;
  /** The archive's next bytes, in memory that is the sink's alone: false asks for a pause. */
  writeArchive(data: Buffer): boolean;
  writeManifest(data: Buffer): void;
  /** Registers what to call when there is room again. */
  onDrain(resume: () => void): void;
}

/** PostgreSQL sends a backup in messages of 32 KiB and a letter. */
const MAX_MESSAGE_BYTES = 16 * 1024 * 1024;

/** A sink gets them in blocks of this size: most of what it does costs the same for a large part as for a small one. */
const BLOCK_BYTES = 1024 * 1024;

/** A manifest goes to the server in messages of this size. */
const UPLOAD_BYTES = 64 * 1024;

/** A sender that says nothing for this long is taken for dead; a checkpoint on a slow disk may take its time first. */
const STALL_TIMEOUT_MS = 60_000;

/**
 * Runs BASE_BACKUP on a walsender connection and streams it into the sink. The socket is paused while the sink is full, so memory stays bounded by a few
 * socket reads however slow the disk is. `since`: the manifest of an earlier backup, to get only what has changed (PostgreSQL 17 and later). Throws `clone-failed` and whatever the sink throws.
 */
export async function streamBaseBackup(connection: Connection, major: number, sink: BackupSink, since?: Buffer): Promise<void> {
  if (since) await uploadManifest(connection, since);
  const { client, stream } = connection;
  const reader = new BackupStreamReader(major);
  const blocks = new Blocks(sink);
  let undivert = (): void => undefined;
  await new Promise<void>((resolve, reject) => {
    const fail = (error: unknown): void => {
      reject(error);
      stream.destroy();
    };
    const guarded = (work: () => void): void => {
      try {
        work();
      } catch (error) {
        fail(error);
      }
    };
    sink.onDrain(() => stream.resume());
    stream.setTimeout(STALL_TIMEOUT_MS, () =>
      fail(new PostgresError('clone-failed', `the source sent nothing for ${STALL_TIMEOUT_MS / 1000} s`)),
    );
    client.connection.on('copyOutResponse', () => guarded(() => void blocks.take(reader.beginCopy())));
    const take = (data: Buffer): void => {
      if (!blocks.take(reader.read(data))) stream.pause();
    };
    undivert = divertCopyData(stream, take, fail);
    const query = new pg.Query<Record<string, string | null>>(baseBackupCommand(major, since ? 'incremental' : 'full'));
    let bytesTotal = 0;
    query.on('row', row => {
      // Of the second result: one for each archive, that of the data directory with an empty oid; sizes in KiB.
      if (!('spcoid' in row)) return;
      const { spcoid: oid = null, spclocation: location = null } = row;
      reader.announce(oid === null ? null : { oid, location: location ?? '' });
      bytesTotal += Number(row['size'] ?? 0) * 1024;
      guarded(() => sink.begin(bytesTotal));
    });
    query.on('error', fail);
    query.on('end', () => resolve());
    client.query(query);
  }).finally(() => {
    undivert();
    stream.setTimeout(0);
  });
}

/** What `pg` gives to a query that is asked for data, and does not declare. */
interface CopyIn {
  sendCopyFromChunk(chunk: Buffer): void;
  endCopyFrom(): void;
}

async function uploadManifest({ client, stream }: Connection, manifest: Buffer): Promise<void> {
  const query = Object.assign(new pg.Query('UPLOAD_MANIFEST'), {
    handleCopyInResponse(copy: CopyIn): void {
      for (let at = 0; at < manifest.length; at += UPLOAD_BYTES) copy.sendCopyFromChunk(manifest.subarray(at, at + UPLOAD_BYTES));
      copy.endCopyFrom();
    },
  });
  const giveUp = (): void => void stream.destroy();
  stream.setTimeout(STALL_TIMEOUT_MS, giveUp);
  await once(client.query(query), 'end').finally(() => stream.setTimeout(0, giveUp));
}

/**
 * Takes the messages of a COPY off a driver's stream before its parser has them: that would copy each several times, which is most of what receiving a backup costs. Everything else
 * reaches the driver as it would. `take` must copy what it keeps. Returns what ends this, between two messages.
 */
function divertCopyData(stream: Socket, take: (data: Buffer) => void, fail: (error: unknown) => void): () => void {
  const drivers = stream.listeners('data') as ((chunk: Buffer) => void)[];
  const chunks: Buffer[] = [];
  const onFrame = (type: number, chunk: Buffer, start: number, end: number): void => {
    if (type === Backend.copyData) take(chunk.subarray(start + HEADER_BYTES, end));
    else for (const driver of drivers) driver(Buffer.from(chunk.subarray(start, end)));
    // A message has ended in the newest chunk: the scanner is done with those before it, and with what it has put together of them.
    if (chunk.buffer !== chunks.at(-1)?.buffer) giveBack(chunk.buffer);
    for (const spent of chunks.splice(0, chunks.length - 1)) if (spent.length === spent.buffer.byteLength) giveBack(spent.buffer);
  };
  const whole = { streamed: new Set<number>(), streamedFromBytes: 0, maxAssembledBytes: MAX_MESSAGE_BYTES };
  const scanner = new FrameScanner({ onFrame, onPart: () => undefined }, whole);
  const onData = (chunk: Buffer): void => {
    try {
      chunks.push(chunk);
      scanner.push(chunk);
    } catch (error) {
      fail(error);
    }
  };
  for (const driver of drivers) stream.removeListener('data', driver);
  stream.on('data', onData);
  return () => {
    stream.removeListener('data', onData);
    for (const driver of drivers) stream.on('data', driver);
  };
}

/** Passes pieces on to a sink, those of an archive gathered. Every archive is followed by another one or by the manifest, which brings out its last block. */
class Blocks {
  readonly #sink: BackupSink;
  #block = Buffer.allocUnsafeSlow(BLOCK_BYTES);
  #bytes = 0;

  constructor(sink: BackupSink) {
    this.#sink = sink;
  }

  /** False asks for a pause. */
  take(piece: BackupPiece): boolean {
    if (piece.kind === 'archive') return this.#gather(piece.data);
    if (piece.kind === 'none') return true;
    if (this.#bytes > 0) this.#send();
    if (piece.kind === 'manifest') this.#sink.writeManifest(Buffer.from(piece.data));
    else this.#sink.beginArchive(piece.tablespace);
    return true;
  }

  #gather(data: Buffer): boolean {
    let hasRoom = true;
    for (let taken = 0; taken < data.length; ) {
      const copied = data.copy(this.#block, this.#bytes, taken);
      taken += copied;
      this.#bytes += copied;
      if (this.#bytes === BLOCK_BYTES) hasRoom = this.#send();
    }
    return hasRoom;
  }

  #send(): boolean {
    const block = this.#block.subarray(0, this.#bytes);
    this.#block = Buffer.allocUnsafeSlow(BLOCK_BYTES);
    this.#bytes = 0;
    return this.#sink.writeArchive(block);
  }
}
