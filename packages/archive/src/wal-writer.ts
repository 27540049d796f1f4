// Buffers streamed WAL into segments and uploads them to the archive. A segment that is not full yet is uploaded in
// parts: objects that each hold a byte range of the segment. The parts are deleted once the whole segment is archived.

import { planPartialSegmentUpload, type WalArchiveObject } from '@understudy/core/archive';
import type { Lsn } from '@understudy/core/cluster';
import type { Archive } from './archive.ts';

/** Backpressure starts when this many full segments are waiting to be uploaded. Each of them is held in memory. */
const MAX_PENDING_SEGMENTS = 4;

export interface WalWriterStartPosition {
  readonly timeline: number;
  /** The LSN at which writing starts. It must be the start of a segment. */
  readonly lsn: Lsn;
  /** The already archived parts of the segment that starts at `lsn`, in order and contiguous. */
  readonly parts: readonly WalArchiveObject[];
}

/** The segment that is being filled. */
interface Segment {
  readonly startLsn: Lsn;
  readonly content: Buffer;
  filledBytes: number;
  /** The parts of this segment that are already archived, in order and contiguous. */
  parts: readonly WalArchiveObject[];
}

/**
 * Writes one timeline's WAL to the archive. A segment is uploaded as soon as it is full, and `flush` uploads the new
 * bytes of the unfinished segment. After an archive error the writer is unusable, and the WAL that was not archived
 * must be streamed again.
 */
export class WalArchiveWriter {
  readonly timeline: number;
  readonly #archive: Archive;
  readonly #segmentBytes: number;
  #segment: Segment;
  #archivedLsn: Lsn;
  /**
   * Resolves when the latest upload and all earlier uploads have completed. Uploads run concurrently, but their results
   * are applied in order.
   */
  #lastUpload: Promise<void> = Promise.resolve();
  #pendingSegments = 0;
  #isUploadingPart = false;
  #failure: unknown = null;

  constructor(archive: Archive, { timeline, lsn, parts }: WalWriterStartPosition) {
    this.timeline = timeline;
    this.#archive = archive;
    this.#segmentBytes = archive.owner.segmentBytes;
    const isPartialSegment = ({ startLsn, endLsn }: WalArchiveObject): boolean =>
      endLsn - startLsn < BigInt(this.#segmentBytes);
    this.#segment = {
      startLsn: lsn,
      content: Buffer.allocUnsafe(this.#segmentBytes),
      filledBytes: 0,
      parts: parts.filter(isPartialSegment),
    };
    this.#archivedLsn = parts.at(-1)?.endLsn ?? lsn;
  }

  get receivedLsn(): Lsn {
    return this.#segment.startLsn + BigInt(this.#segment.filledBytes);
  }

  /** All WAL before this LSN is in the archive. */
  get archivedLsn(): Lsn {
    return this.#archivedLsn;
  }

  /** False while too many segments wait for their upload, and after an upload has failed. */
  get hasCapacity(): boolean {
    return this.#failure === null && this.#pendingSegments < MAX_PENDING_SEGMENTS;
  }

  /** Appends WAL, which must start at `receivedLsn`. The caller should check `hasCapacity` afterwards. */
  write(startLsn: Lsn, data: Buffer): void {
    if (startLsn !== this.receivedLsn)
      throw new RangeError(`WAL of ${startLsn} came where ${this.receivedLsn} was due`);
    for (let offset = 0; offset < data.length;) {
      const segment = this.#segment;
      const copied = data.copy(segment.content, segment.filledBytes, offset);
      offset += copied;
      segment.filledBytes += copied;
      if (segment.filledBytes === this.#segmentBytes) this.#finishSegment(segment);
    }
  }

  /** Uploads the new bytes of the current segment as a part, unless a part is already being uploaded. */
  flush(): void {
    const segment = this.#segment;
    const endLsn = this.receivedLsn;
    if (this.#isUploadingPart || this.#failure !== null || endLsn <= (segment.parts.at(-1)?.endLsn ?? segment.startLsn))
      return;
    const { startLsn, replaces } = planPartialSegmentUpload(segment.parts, segment.startLsn, endLsn);
    // No copy is needed, because later writes only append after these bytes.
    const content = segment.content.subarray(Number(startLsn - segment.startLsn), segment.filledBytes);
    this.#isUploadingPart = true;
    this.#upload({ timeline: this.timeline, startLsn, endLsn }, content, part => {
      this.#isUploadingPart = false;
      segment.parts = [...segment.parts.filter(existingPart => !replaces.includes(existingPart)), part];
      return replaces;
    });
  }

  /** Resolves when all uploads started so far have completed. Throws `ArchiveError`. */
  async waitForUploads(): Promise<void> {
    await this.#lastUpload;
    if (this.#failure !== null) throw this.#failure;
  }

  #finishSegment(segment: Segment): void {
    const endLsn = segment.startLsn + BigInt(this.#segmentBytes);
    this.#segment = { startLsn: endLsn, content: Buffer.allocUnsafe(this.#segmentBytes), filledBytes: 0, parts: [] };
    this.#pendingSegments += 1;
    this.#upload({ timeline: this.timeline, startLsn: segment.startLsn, endLsn }, segment.content, () => {
      this.#pendingSegments -= 1;
      return segment.parts;
    });
  }

  /**
   * Starts an upload. The `onUploaded` callback runs once this upload and all earlier uploads have completed. The
   * callback returns the parts that are now obsolete, which are then deleted.
   */
  #upload(
    range: Omit<WalArchiveObject, 'name'>,
    content: Buffer,
    onUploaded: (object: WalArchiveObject) => readonly WalArchiveObject[],
  ): void {
    const upload = this.#archive.putWal(range, content);
    const previousUpload = this.#lastUpload;
    this.#lastUpload = Promise.all([upload, previousUpload]).then(
      async ([object]) => {
        if (this.#failure !== null) return;
        const replaced = onUploaded(object);
        if (range.endLsn > this.#archivedLsn) this.#archivedLsn = range.endLsn;
        // A part that cannot be removed now is left to a later cleanup.
        await Promise.all(replaced.map(({ name }) => this.#archive.storage.remove(name).catch(() => undefined)));
      },
      (error: unknown) => {
        this.#failure ??= error;
      },
    );
  }
}
