// Connects replication clients (pg_basebackup, logical subscribers) directly to the primary, bypassing the router.

import type { Socket } from 'node:net';
import { Transform } from 'node:stream';
import {
  type BackendCredential,
  BackendLogin,
  type BackendTls,
  dialServer,
  getRequiredChannelBinding,
  type ServerAddress,
  sendCancelRequest,
  startBackendTls,
} from '@understudy/router';
import { type BackendCancelKey, backend, encodeStartupMessage, FrameScanner, frontend } from '@understudy/wire';

/** How to log in to the primary as the client. */
interface PrimaryLogin {
  readonly server: ServerAddress;
  readonly parameters: ReadonlyMap<string, string>;
  readonly credential: BackendCredential;
  /** Null for an unencrypted connection. */
  readonly tls: BackendTls | null;
  readonly timeoutMs: number;
}

const [AUTHENTICATION, BACKEND_KEY_DATA, DATA_ROW, READY_FOR_QUERY] = [0x52, 0x4b, 0x44, 0x5a];

export interface WalSender {
  readonly cancelKey: BackendCancelKey | null;
  /** Cancels the running command. */
  cancel(): Promise<void>;
}

/**
 * Logs in to the primary and then pipes bytes unchanged in both directions. Resolves once the pipe is set up, to
 * the walsender. Rejects with LoginRefused or the socket's error.
 *
 * Replication commands and bidirectional COPY cannot be routed, so the client's connection does not survive a failover.
 * It closes together with the connection to the primary.
 */
export async function pipeReplicationClientToPrimary(
  request: PrimaryLogin & {
    readonly client: Socket;
    /** The client gets this key instead of the server's, because its cancel requests go to the proxy. */
    readonly cancelKey: BackendCancelKey;
    readonly buffered: Buffer;
    readonly isPrimaryStopping: () => boolean;
  },
): Promise<WalSender> {
  const { client, buffered } = request;
  const { server, messagesForClient, walSender } = await logIn(request);
  if (client.destroyed) {
    server.destroy();
    return walSender;
  }
  const toServer = new Transform({
    transform: (chunk: Buffer, _encoding, forward) => {
      const slot = findStartedLogicalSlot(chunk);
      if (slot === null) return forward(null, chunk);
      // The consumer may stream even if the option cannot be set. `status` then shows the slot as unprotected.
      const proceed = (): void => forward(null, chunk);
      enableSlotFailover(request, slot).then(proceed, proceed);
    },
  });
  const keyData = backend.encodeBackendKeyData(request.cancelKey);
  client.write(Buffer.concat(messagesForClient.map(frame => (frame[0] === BACKEND_KEY_DATA ? keyData : frame))));
  if (buffered.length > 0) toServer.write(buffered);
  client.pipe(toServer).pipe(server);
  // A switchover terminates the logical streams, which a restart just closes. Zero 1.11.3 takes the error 57P01 for a
  // takeover by another instance, and exits.
  server.on('data', (chunk: Buffer) => {
    if (request.isPrimaryStopping() && chunk.includes('\0C57P01\0')) client.destroy();
  });
  server.pipe(client);
  for (const [socket, peerSocket] of [
    [client, server],
    [server, client],
  ] as const) {
    socket.on('error', () => socket.destroy());
    socket.on('close', () => peerSocket.destroy());
  }
  return walSender;
}

/** Returns the slot's name if the chunk begins with a Query message that starts logical replication. */
function findStartedLogicalSlot(chunk: Buffer): string | null {
  const text = chunk.toString('latin1', 0, 128);
  return /^Q.{4}\s*START_REPLICATION\s+SLOT\s+"?([a-z0-9_]+)"?\s+LOGICAL\b/s.exec(text)?.[1] ?? null;
}

/**
 * Turns on the failover option of a logical slot (PostgreSQL 17 and later), so that the slot is copied to the replicas.
 * The option can only be changed while the slot is inactive, and a consumer may stay connected for months. The moment
 * before it starts to stream is therefore the only chance that costs it no disconnect.
 */
async function enableSlotFailover(login: PrimaryLogin, slot: string): Promise<void> {
  const { server } = await logIn(login);
  const timer = setTimeout(() => server.destroy(), login.timeoutMs);
  const returnsRows = async (sql: string): Promise<boolean> => {
    let hasRows = false;
    await exchange(server, frontend.encodeQuery(sql), type => {
      hasRows ||= type === DATA_ROW;
      return type === READY_FOR_QUERY;
    });
    return hasRows;
  };
  try {
    // For an active slot, the ALTER would wait until the other consumer disconnects.
    const needsChange = await returnsRows(
      `SELECT FROM pg_catalog.pg_replication_slots s WHERE pg_catalog.to_jsonb(s) OPERATOR(pg_catalog.@>)
       '{"slot_name": "${slot}", "failover": false, "active": false, "temporary": false}'`,
    );
    if (needsChange) await returnsRows(`ALTER_REPLICATION_SLOT "${slot}" (FAILOVER true)`);
  } finally {
    clearTimeout(timer);
    server.on('error', () => undefined).end(frontend.TERMINATE);
  }
}

/** `messagesForClient` has everything after authentication: parameters, the cancel key and ReadyForQuery. */
async function logIn(
  request: PrimaryLogin,
): Promise<{ server: Socket; messagesForClient: readonly Buffer[]; walSender: WalSender }> {
  const address = request.server;
  const plainSocket = dialServer(address, request.credential);
  const timer = setTimeout(
    () => plainSocket.destroy(new Error('the server did not answer the login in time')),
    request.timeoutMs,
  );
  try {
    const server = await startBackendTls(plainSocket, request.tls, request.server);
    const login = new BackendLogin(request.credential, getRequiredChannelBinding(server, request.tls, request.server));
    const messagesForClient: Buffer[] = [];
    await exchange(server, encodeStartupMessage(request.parameters), (type, frame) => {
      const step = login.handleMessage(type, frame);
      if (step.kind === 'send') server.write(step.bytes);
      if (type !== AUTHENTICATION) messagesForClient.push(frame);
      return step.kind === 'ready';
    });
    const cancel = async (): Promise<void> => {
      const key = login.cancelKey;
      if (key) await sendCancelRequest({ address, tls: request.tls, key }, request.timeoutMs, () => undefined);
    };
    return { server, messagesForClient, walSender: { cancelKey: login.cancelKey, cancel } };
  } catch (error) {
    plainSocket.destroy();
    throw error;
  } finally {
    clearTimeout(timer);
  }
}

/** Sends a message, and passes each message of the response to `isLast` until that returns true or throws. */
async function exchange(
  server: Socket,
  message: Buffer,
  isLast: (type: number, frame: Buffer) => boolean,
): Promise<void> {
  await new Promise<void>((resolve, reject) => {
    const scanner = new FrameScanner(
      {
        onFrame: (type, chunk, start, end) => isLast(type, chunk.subarray(start, end)) && resolve(),
        onFramePart: () => undefined,
      },
      { streamedTypes: new Set(), minStreamedBytes: 0, maxAssembledBytes: 1024 * 1024 },
    );
    server.on('data', chunk => {
      try {
        scanner.push(chunk as Buffer);
      } catch (error) {
        reject(error as Error);
      }
    });
    server.once('error', reject);
    server.once('close', () => reject(new Error('the server closed the connection')));
    server.write(message);
  });
  for (const event of ['data', 'error', 'close']) server.removeAllListeners(event);
}
