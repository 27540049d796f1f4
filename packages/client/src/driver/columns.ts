// Parses RowDescription messages into pg's field definitions, with a cache keyed by query text.

import { FRAME_HEADER_BYTES, MessageReader } from '@understudy/wire';
import type pg from 'pg';

/** The columns of a result in pg's format, and an all-null row object that pg copies for each row. */
export interface ResultColumns {
  readonly fields: readonly pg.FieldDef[];
  readonly emptyRow: object;
}

/** Maximum number of query texts whose last RowDescription is cached. */
const MAX_CACHED_TEXTS = 2_000;
const cache = new Map<string, { readonly frame: Buffer; readonly columns: ResultColumns }>();

/**
 * Parses the RowDescription in `chunk[start, end)`. The result is cached per `text`, because a query usually returns
 * the same columns every time.
 */
export function getResultColumns(text: string, chunk: Buffer, start: number, end: number): ResultColumns {
  const cached = cache.get(text);
  if (cached !== undefined && cached.frame.length === end - start && cached.frame.compare(chunk, start, end) === 0)
    return cached.columns;
  const columns = readColumns(new MessageReader(chunk, start + FRAME_HEADER_BYTES, end));
  if (cache.size >= MAX_CACHED_TEXTS) cache.clear();
  cache.set(text, { frame: Buffer.from(chunk.subarray(start, end)), columns });
  return columns;
}

function readColumns(reader: MessageReader): ResultColumns {
  const fields = Array.from({ length: reader.int16() }, () => ({
    name: reader.cstring(),
    tableID: reader.int32(),
    columnID: reader.int16(),
    dataTypeID: reader.int32(),
    dataTypeSize: (reader.int16() << 16) >> 16,
    dataTypeModifier: reader.int32(),
    format: reader.int16() === 0 ? 'text' : 'binary',
  }));
  return { fields, emptyRow: Object.fromEntries(fields.map(({ name }) => [name, null])) };
}
