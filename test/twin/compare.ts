// Compares the protocol messages from the plain server with those from the router, after masking values that
// legitimately differ, such as OIDs and process IDs.

import { BackendMessageType, backend, FRAME_HEADER_BYTES, MessageReader } from '@understudy/wire';

/** OIDs from this value on are assigned as objects are created, so they differ between the two sides. */
const FIRST_NORMAL_OID = 16_384;

/**
 * The error and notice fields for source file, line and routine. Errors that the router generates itself do not have
 * them.
 */
const SOURCE_LOCATION_FIELDS = 'FLR';

/** The name of an exported snapshot, which consists of server-specific numbers. */
const SNAPSHOT = /[0-9A-F]{8}-[0-9A-F]{8}-\d+/g;

/**
 * The schema of a function in an error context. Whether it appears depends on the function's first call on the
 * connection, which may have come from another client.
 */
const FUNCTION_SCHEMA = /(?<=function )[\w$#]+\.(?=[\w$#]+\()/g;

/** A tuple ID in an error context. */
const TUPLE_ID = /\(\d+,\d+\)/g;

/** The time that log_duration reports. */
const DURATION = /(?<=^duration: )[\d.]+/;

/** OIDs, process IDs and temporary schema numbers in the text of errors and notices. */
const NUMBER = /\d{5,}|(?<=pg_temp_|PID )\d+/g;

/** A message as comparable text, with the OIDs that it contained. */
interface NormalizedMessage {
  readonly text: string;
  readonly oids: readonly number[];
}

function normalizeMessage(frame: Buffer): NormalizedMessage {
  const type = String.fromCharCode(frame[0] as number);
  const r = new MessageReader(frame, FRAME_HEADER_BYTES, frame.length);
  switch (frame[0]) {
    case BackendMessageType.rowDescription: {
      const oids: number[] = [];
      const columns = Array.from({ length: r.int16() }, () => {
        const name = r.cstring();
        const table = r.int32();
        const [attribute, column, size, modifier, format] = [r.int16(), r.int32(), r.int16(), r.int32(), r.int16()];
        oids.push(table, column);
        return `${name}(${column < FIRST_NORMAL_OID ? column : 'own'} ${attribute} ${size} ${modifier} ${format})`;
      });
      return { text: `${type} ${columns.join(' ')}`, oids };
    }
    case BackendMessageType.parameterDescription: {
      const oids = Array.from({ length: r.int16() }, () => r.int32());
      return { text: `${type} ${oids.map(oid => (oid < FIRST_NORMAL_OID ? oid : 'own')).join(' ')}`, oids };
    }
    case BackendMessageType.dataRow: {
      const values = backend
        .readDataRow(frame)
        .map(value => JSON.stringify(value?.replace(SNAPSHOT, 'a snapshot') ?? null));
      return { text: `${type} ${values.join(' ')}`, oids: [] };
    }
    case BackendMessageType.errorResponse:
    case BackendMessageType.noticeResponse: {
      const fields: string[] = [];
      for (let field = r.byte(); field !== 0; field = r.byte()) {
        const value = r.cstring();
        const letter = String.fromCharCode(field);
        if (!SOURCE_LOCATION_FIELDS.includes(letter) && letter !== 'S')
          fields.push(`${letter}:${letter === 'C' ? value : maskErrorField(letter, value)}`);
      }
      return { text: `${type} ${fields.join(' ')}`, oids: [] };
    }
    case BackendMessageType.parameterStatus: {
      const { name, value } = backend.readParameterStatus(frame);
      return { text: `${type} ${name}=${value}`, oids: [] };
    }
    case BackendMessageType.readyForQuery:
      return { text: `${type} ${backend.readReadyForQuery(frame)}`, oids: [] };
    default:
      return {
        text: `${type} ${frame.toString('utf8', FRAME_HEADER_BYTES).replaceAll('\0', ' ').trimEnd()}`.trimEnd(),
        oids: [],
      };
  }
}

function maskErrorField(field: string, value: string): string {
  const masked = value
    .replace(SNAPSHOT, 'a snapshot')
    .replace(NUMBER, '#')
    .replace(TUPLE_ID, '(#)')
    .replace(DURATION, '#');
  return field === 'W' ? masked.replace(FUNCTION_SCHEMA, '') : masked;
}

/** Formats messages as readable lines. */
export const formatMessages = (frames: readonly Buffer[]): string[] =>
  frames.map(frame => normalizeMessage(frame).text);

/**
 * Compares the responses of both sides message by message. It maps OIDs between the sides and requires that mapping to
 * stay consistent for the whole run.
 */
export class ResponseComparator {
  readonly #toRouter = new Map<number, number>();
  readonly #toPlain = new Map<number, number>();

  same(plain: readonly Buffer[], router: readonly Buffer[]): boolean {
    const [plainFrames, routerFrames] = [
      sortUnorderedRuns(plain.filter(isComparable)),
      sortUnorderedRuns(router.filter(isComparable)),
    ];
    if (plainFrames.length !== routerFrames.length) return false;
    return plainFrames.every(
      (frame, i) =>
        frame.equals(routerFrames[i]!) ||
        this.#sameMessage(normalizeMessage(frame), normalizeMessage(routerFrames[i]!)),
    );
  }

  #sameMessage(plain: NormalizedMessage, router: NormalizedMessage): boolean {
    return plain.text === router.text && plain.oids.every((oid, i) => this.#sameObject(oid, router.oids[i]!));
  }

  #sameObject(plain: number, router: number): boolean {
    if (plain < FIRST_NORMAL_OID || router < FIRST_NORMAL_OID) return plain === router;
    const [known, back] = [this.#toRouter.get(plain), this.#toPlain.get(router)];
    if (known === undefined && back === undefined) {
      this.#toRouter.set(plain, router);
      this.#toPlain.set(router, plain);
      return true;
    }
    return known === router && back === plain;
  }
}

/** Excludes DEBUG notices, which describe the backend's caches and so depend on its earlier clients. */
const isComparable = (frame: Buffer): boolean =>
  frame[0] !== BackendMessageType.noticeResponse || !/\0V(?:DEBUG\d?)\0/.test(frame.toString('latin1'));

/**
 * Sorts consecutive DataRow messages, since a query without ORDER BY guarantees no order. Consecutive ParameterStatus
 * messages are sorted too.
 */
function sortUnorderedRuns(frames: readonly Buffer[]): readonly Buffer[] {
  const isAlike = (a: Buffer | undefined, b: Buffer | undefined): boolean =>
    (a?.[0] === BackendMessageType.dataRow || a?.[0] === BackendMessageType.parameterStatus) && a[0] === b?.[0];
  if (!frames.some((frame, i) => isAlike(frame, frames[i + 1]))) return frames;
  const ordered: Buffer[] = [];
  for (let i = 0; i < frames.length;) {
    let end = i + 1;
    while (isAlike(frames[i], frames[end])) end += 1;
    ordered.push(...frames.slice(i, end).sort(Buffer.compare));
    i = end;
  }
  return ordered;
}
