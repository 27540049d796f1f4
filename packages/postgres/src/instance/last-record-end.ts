// The SQL function with which a router finds the last complete WAL record of a replica.
//
// A primary sends and flushes WAL in whole pages, so the WAL that a replica has received often ends inside a record.
// Replay never reaches that position, and no commit in that record was acknowledged. No built-in function tells where
// the record begins, so this one reads the last pages. It returns only a position, and never their contents.

/** Reads a little-endian uint32 from the variable `page`. */
const readUint32 = (offset: string): string =>
  [0, 1, 2, 3].map(i => `(get_byte(page, ${offset} + ${i})::int8 << ${8 * i})`).join(' + ');

/**
 * The body of `understudy.last_record_end(timeline int4, flushed pg_lsn)`, in PL/pgSQL. It returns the end of the last
 * record that ends at or before `flushed`. If the WAL cannot be read, or ends in the unused part of a segment, it
 * returns `flushed`, which is never too low.
 *
 * The offsets are those of XLogPageHeaderData (xlog_internal.h): xlp_info, xlp_pageaddr and xlp_rem_len. Each record
 * begins with its length, at a multiple of 8, and has at least 24 bytes (xlogrecord.h).
 */
export const LAST_RECORD_END_SQL: string = `
DECLARE
  page_bytes int8 := current_setting('wal_block_size');
  segment_bytes int8 := pg_size_bytes(current_setting('wal_segment_size'));
  wal_end int8 := flushed - '0/0';
  page_start int8 := (wal_end - 1) / page_bytes * page_bytes;
  page bytea;
  valid_bytes int8;
  header_bytes int4;
  next_offset int8;
  record_bytes int8;
BEGIN
  LOOP
    page := pg_read_binary_file('pg_wal/' || upper(lpad(to_hex(timeline), 8, '0') || lpad(to_hex(page_start >> 32), 8, '0')
      || lpad(to_hex((page_start & 4294967295) / segment_bytes), 8, '0')), page_start % segment_bytes, page_bytes, true);
    IF length(page) IS DISTINCT FROM page_bytes THEN RETURN flushed; END IF;
    IF ${readUint32('8')} + ((${readUint32('12')}) << 32) <> page_start THEN RETURN flushed; END IF;
    valid_bytes := least(page_bytes, wal_end - page_start);
    header_bytes := CASE WHEN page_start % segment_bytes = 0 THEN 40 ELSE 24 END;
    next_offset := header_bytes + CASE WHEN get_byte(page, 2) & 1 = 1 THEN (${readUint32('16')} + 7) / 8 * 8 ELSE 0 END;
    EXIT WHEN next_offset <= valid_bytes;
    page_start := page_start - page_bytes;
  END LOOP;
  WHILE next_offset < valid_bytes LOOP
    record_bytes := ${readUint32('next_offset::int4')};
    IF record_bytes < 24 THEN RETURN flushed; END IF;
    EXIT WHEN next_offset + record_bytes > valid_bytes;
    next_offset := next_offset + (record_bytes + 7) / 8 * 8;
  END LOOP;
  RETURN '0/0'::pg_lsn + (page_start + CASE WHEN next_offset = header_bytes THEN 0 ELSE next_offset END)::numeric;
END`;
