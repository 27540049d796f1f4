// Fetches the primary's WAL insert position through the protocol's fast-path function call.

import type { Lsn } from '@understudy/core/cluster';
import { BackendMessageType, FRAME_HEADER_BYTES } from '@understudy/wire';
import type { BackendConnection } from '../backend/connection.ts';

/**
 * FunctionCall message for OID 2852, pg_current_wal_insert_lsn (pg_proc.dat), with no arguments and a binary result.
 */
const FUNCTION_CALL_MESSAGE = Buffer.from(['46', '0000000e', '00000b24', '0000', '0000', '0001'].join(''), 'hex');

/**
 * Returns the position of the primary's next WAL record. Every read at consistency level `strong` waits for this call,
 * so it uses the fast path, which needs neither a portal nor the executor. Rejects if the server returns an error or
 * the connection is lost.
 */
export function fetchInsertLsn(connection: BackendConnection): Promise<Lsn> {
  const { closeReason } = connection;
  if (closeReason.error !== null) return Promise.reject(closeReason.error);
  return new Promise((resolve, reject) => {
    let lsn: Lsn | null = null;
    const onMessage = (type: number, chunk: Buffer, start: number): void => {
      if (type === BackendMessageType.functionCallResponse) lsn = chunk.readBigUInt64BE(start + FRAME_HEADER_BYTES + 4);
    };
    const onDone = (): void =>
      lsn === null ? reject(closeReason.error ?? new Error('the server does not tell its position')) : resolve(lsn);
    connection.expectResponse({ kind: 'function', isInternal: true, onDone, rows: null, onMessage });
    connection.writeBuffer.add(FUNCTION_CALL_MESSAGE);
    connection.writeBuffer.flush();
  });
}
