// A client for PostgreSQL's physical streaming replication protocol, comparable to pg_receivewal.

import { formatLsn, type Lsn, parseLsn } from '@understudy/core/cluster';
import pg from 'pg';
import type { Connection, CopyInConnection } from './connection.ts';

/** Receives streamed WAL. The `data` buffer is only valid during the call, so the sink must copy it. */
export interface WalSink {
  write(startLsn: Lsn, data: Buffer): void;
  readonly hasCapacity: boolean;
}

export type WalStreamOutcome =
  /** The sink cannot take more data (backpressure). */
  | { readonly kind: 'full' }
  /** The timeline has ended. `timeline` and `lsn` give the start of the next timeline. */
  | { readonly kind: 'timeline-ended'; readonly timeline: number; readonly lsn: Lsn };

/** Interval between standby status updates. An update is also sent whenever the server requests one. */
const STATUS_INTERVAL_MS = 1000;
/** After this many updates without a message from the server, an update asks for a reply. */
const SILENT_UPDATES_BEFORE_PING = 10;
const MAX_SILENT_UPDATES = 40;
/** PostgreSQL's epoch, 1 January 2000, in Unix milliseconds. */
const POSTGRES_EPOCH_MS = 946_684_800_000;

/**
 * Streams WAL into the sink until the timeline ends or the sink is full (see "protocol-replication" in PostgreSQL's
 * documentation). The connection cannot be reused afterwards.
 *
 * WAL is reported as written on receipt, because a server does not finish shutting down until its replication clients
 * have confirmed all WAL, and slow storage must not delay a shutdown. It is never reported as flushed, so the stream
 * cannot count as a synchronous standby. The caller retains the WAL in a slot, and advances that as it stores the WAL.
 *
 * @param onShutdown Called if the server has shut down cleanly and sent all its WAL, with the end of that WAL and the
 *   server's clock (Unix milliseconds) when it sent that end.
 * @throws `query-failed` if the server no longer has the WAL, and the errors of `withConnection` if the connection
 *   ends.
 */
export async function streamWal(
  connection: Connection,
  from: { readonly timeline: number; readonly lsn: Lsn },
  sink: WalSink,
  onShutdown: (end: { readonly atMs: number; readonly lsn: Lsn }) => void,
): Promise<WalStreamOutcome> {
  const protocol = connection.client.connection as pg.Connection & CopyInConnection;
  await connection.query("SET wal_sender_timeout = '30s'");
  let receivedLsn = from.lsn;
  let silentUpdates = 0;
  const sendStatus = (): void =>
    protocol.sendCopyFromChunk(encodeStandbyStatusUpdate(receivedLsn, silentUpdates >= SILENT_UPDATES_BEFORE_PING));
  let timer: NodeJS.Timeout | null = null;
  try {
    return await new Promise<WalStreamOutcome>((resolve, reject) => {
      let timelineEnd: WalStreamOutcome | null = null;
      let isFull = false;
      let sentAtMs = 0;
      protocol.on('replicationStart', () => {
        timer = setInterval(() => {
          silentUpdates += 1;
          if (silentUpdates > MAX_SILENT_UPDATES) reject(new Error('the WAL sender does not answer'));
          else sendStatus();
        }, STATUS_INTERVAL_MS);
      });
      protocol.on('copyData', ({ chunk }: { readonly chunk: Buffer }) => {
        silentUpdates = 0;
        if (chunk[0] === KEEPALIVE) {
          if (chunk[17] === 1) sendStatus();
          return;
        }
        // WAL that arrives after the sink became full is dropped. The next stream requests that WAL again.
        if (chunk[0] !== WAL_DATA || isFull) return;
        try {
          const startLsn = chunk.readBigUInt64BE(1);
          const data = chunk.subarray(25);
          sink.write(startLsn, data);
          receivedLsn = startLsn + BigInt(data.length);
          sentAtMs = Number(chunk.readBigInt64BE(17) / 1000n) + POSTGRES_EPOCH_MS;
        } catch (error) {
          isFull = true;
          reject(error);
        }
        if (sink.hasCapacity) return;
        isFull = true;
        resolve({ kind: 'full' });
      });
      // A walsender sends this tag only after the shutdown checkpoint (WalSndDone in walsender.c).
      protocol.on('commandComplete', ({ text }: { readonly text: string }) => {
        if (text === 'COPY 0' && !isFull && sentAtMs > 0) onShutdown({ atMs: sentAtMs, lsn: receivedLsn });
      });
      protocol.on('copyDone', () => protocol.endCopyFrom());
      const query = new pg.Query<Record<string, string>>(
        `START_REPLICATION PHYSICAL ${formatLsn(from.lsn)} TIMELINE ${from.timeline}`,
      );
      query.on('row', row => {
        timelineEnd = {
          kind: 'timeline-ended',
          timeline: Number(row['next_tli']),
          lsn: parseLsn(row['next_tli_startpos'] ?? ''),
        };
      });
      query.on('error', reject);
      query.on('end', () =>
        timelineEnd ? resolve(timelineEnd) : reject(new Error('Connection terminated: the server ended the stream')),
      );
      connection.client.query(query);
    });
  } finally {
    if (timer) clearInterval(timer);
  }
}

const KEEPALIVE = 'k'.charCodeAt(0);
const WAL_DATA = 'w'.charCodeAt(0);

/** Builds a standby status update that reports WAL as written up to `receivedLsn`. */
function encodeStandbyStatusUpdate(receivedLsn: Lsn, requestsReply: boolean): Buffer {
  const message = Buffer.alloc(34);
  message.write('r', 0, 'latin1');
  message.writeBigUInt64BE(receivedLsn, 1);
  message.writeBigInt64BE(BigInt(Date.now() - POSTGRES_EPOCH_MS) * 1000n, 25);
  message.writeUInt8(Number(requestsReply), 33);
  return message;
}
