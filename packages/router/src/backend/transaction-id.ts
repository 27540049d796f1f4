// Two internal queries that let the router find out, after losing a connection, whether a transaction committed.
//
// 1. `XID_QUERY` fetches the ID of the open transaction.
// 2. `ADDRESS_AND_SERVER_RUN_ID_QUERY` fetches the client address as the server sees it, and two timestamps. The
//    address shows whether a proxy sits between the router and the server. The timestamps form the `ServerRunId`, which
//    shows later whether the server has restarted.

import { type ServerRunId } from '@understudy/core/routing';
import { BackendMessageType, backend, FRAME_HEADER_BYTES, frontend } from '@understudy/wire';
import type { BackendNetworkPath } from './close-reason.ts';
import type { BackendConnection } from './connection.ts';
import { InternalStatement } from './internal-statement.ts';
import { type ResponseHandler } from './pending-responses.ts';
import { START_TIME_SQL } from './ping.ts';

/** In a DataRow, the number of columns and the length of the first value follow the header. */
const FIRST_VALUE_OFFSET = FRAME_HEADER_BYTES + 2 + 4;
/** Returns the transaction's ID, or null if it has none. */
const XID_QUERY = new InternalStatement('transaction_id', 'SELECT pg_catalog.pg_current_xact_id_if_assigned()');
/**
 * The client address and port as the server sees them, and two timestamps that change when the server restarts or
 * recovers from a crash. One of them is the postmaster's start time. The agent computes that time with the same
 * expression, so the agent's value can be compared with the router's. Parsed by {@link recordAddressAndServerRunId}.
 */
export const ADDRESS_AND_SERVER_RUN_ID_COLUMNS: string = `pg_catalog.host(pg_catalog.inet_client_addr()), pg_catalog.inet_client_port(),
     ${START_TIME_SQL},
     (extract(epoch FROM pg_catalog.pg_stat_get_bgwriter_stat_reset_time()) OPERATOR(pg_catalog.*) 1000)::pg_catalog.int8`;
const ADDRESS_AND_SERVER_RUN_ID_QUERY = new InternalStatement('peer', `SELECT ${ADDRESS_AND_SERVER_RUN_ID_COLUMNS}`);

/**
 * Queries the ID of the open transaction, ahead of the next messages and with no Sync in between. `onResult` receives
 * the ID (xid8, in decimal), or null if the transaction has written nothing. `onResult` is not called if the query
 * fails or the connection is lost first.
 *
 * With `flush-immediately`, the server sends the result before it processes the following messages, which may include a
 * commit. With `with-next-response`, the result arrives together with the response to those messages.
 */
export function requestTransactionId(
  connection: BackendConnection,
  delivery: 'flush-immediately' | 'with-next-response',
  onResult: (id: string | null) => void,
): void {
  const onMessage: ResponseHandler['onMessage'] = (type, chunk, start, end) => {
    if (type !== BackendMessageType.dataRow) return;
    // For a few digits, this is several times faster than `Buffer.toString`. NULL has none.
    let id = '';
    for (let at = start + FIRST_VALUE_OFFSET; at < end; at++) id += String.fromCharCode(chunk[at]!);
    onResult(id || null);
  };
  XID_QUERY.send(connection, { isInternal: true, onMessage });
  if (delivery === 'flush-immediately') connection.exchange(frontend.FLUSH);
}

/**
 * Parses a row of {@link ADDRESS_AND_SERVER_RUN_ID_COLUMNS}. Stores on the connection whether a proxy sits between the
 * router and the server, and the timestamps that identify the server's current run.
 */
export function recordAddressAndServerRunId(
  connection: BackendConnection,
  row: readonly (string | null)[] | undefined,
): void {
  connection.identifyServer(parseServerRunId(row), classifyNetworkPath(row, connection));
}

/**
 * Queries {@link ADDRESS_AND_SERVER_RUN_ID_COLUMNS}, unless the connection already has these values. The server flushes
 * the result before it processes the following messages.
 */
export function requestAddressAndServerRunId(connection: BackendConnection): void {
  if (connection.serverRunId !== null) return;
  const onMessage: ResponseHandler['onMessage'] = (type, chunk, start, end) => {
    if (type === BackendMessageType.dataRow)
      recordAddressAndServerRunId(connection, backend.readDataRow(chunk, start, end));
  };
  ADDRESS_AND_SERVER_RUN_ID_QUERY.send(connection, { isInternal: true, onMessage });
  connection.exchange(frontend.FLUSH);
}

function classifyNetworkPath(
  row: readonly (string | null)[] | undefined,
  { socket }: BackendConnection,
): BackendNetworkPath {
  const [local, remote] = [stripIpv4MappedPrefix(socket.localAddress), stripIpv4MappedPrefix(socket.remoteAddress)];
  if (local === undefined || row?.[0] !== local || row[1] !== String(socket.localPort)) return 'relayed';
  return local === remote ? 'same-machine' : 'direct';
}

/** Converts an IPv4-mapped IPv6 address to the form that a server listening on IPv4 reports. */
const stripIpv4MappedPrefix = (address: string | undefined): string | undefined => address?.replace(/^::ffff:/, '');

/** Parses a row of {@link ADDRESS_AND_SERVER_RUN_ID_COLUMNS}. */
export function parseServerRunId(row: readonly (string | null)[] | undefined): ServerRunId {
  return { startedAtMs: Number(row?.[2]), statsResetAtMs: Number(row?.[3]) };
}
