// The protocol between the proxies of one cluster, which are called peers. It uses the port for clients.
//
// The caller sends a preamble, and the other side answers `S`. Both then start TLS with a pre-shared key, derived from
// the router's password, which authenticates each to the other. After that, each line is a message in JSON.
// A proxy that demands certificates of its clients first answers `C`, and the rest runs inside TLS with a certificate.
//
// The caller sends the requests, unless its first message is `STOPPING`. A stopping proxy no longer listens, so it
// calls its peers and answers their requests on those connections.

import { createHash, pbkdf2Sync } from 'node:crypto';
import type { Socket } from 'node:net';
import type { ClientSignal, RouterNotification } from '@understudy/router';
import type { ClientsRequest } from '../activity/sources.ts';

/** Has the form of an SSLRequest, with a code that PostgreSQL does not use. */
export const PEER_PREAMBLE: Buffer = Buffer.from('0000000804d27573', 'hex');
export const PEER_ACCEPTED: Buffer = Buffer.from('S');
export const PEER_NEEDS_CERTIFICATE: Buffer = Buffer.from('C');
export const PEER_TLS_OPTIONS = { minVersion: 'TLSv1.3' } as const;
/** The most requests that may be unanswered on one connection. */
export const MAX_PENDING_REQUESTS = 1000;
/** A page of clients fits, even if each character of their statements needs an escape. */
const MAX_LINE_LENGTH = 2 * 1024 * 1024;
export const STOPPING = { kind: 'stopping' } as const;

/** Concerns only the clients of the proxy that receives it, and is never passed on again. */
export type PeerRequest =
  /** `secret` is in base64. */
  | { readonly kind: 'cancel'; readonly processId: number; readonly secret: string }
  | { readonly kind: 'signal'; readonly processId: number; readonly signal: ClientSignal | null }
  | RouterNotification;

/** Members send this too. Its answer has a `response` instead of a `user`. */
export interface PeerClientsRequest {
  readonly kind: 'clients';
  readonly request: ClientsRequest;
}

/** A peer may run another version. Its request must neither fail in a worker, nor be ignored and reported as done. */
export function isKnownRequest(request: PeerRequest | PeerClientsRequest | ClientsRequest): boolean {
  switch (request.kind) {
    case 'cancel':
      return Number.isInteger(request.processId) && typeof request.secret === 'string';
    case 'signal':
      return Number.isInteger(request.processId) && [null, 'cancel', 'terminate'].includes(request.signal);
    case 'definition-changed':
      return typeof request.database === 'string' && ['plain-tables', 'stateless', 'any'].includes(request.change);
    case 'prepared':
      return typeof request.name === 'string' && typeof request.hasChangedCatalog === 'boolean';
    case 'close-idle':
    case 'extension-updated':
      return typeof request.database === 'string';
    case 'clients':
      return Number.isInteger(request.request?.workerIndex) && isKnownRequest(request.request);
    case 'list-backends':
      return true;
    case 'show-clients':
    case 'replace-backends':
      return request.database === null || typeof request.database === 'string';
    case 'list-clients':
      return typeof request.after === 'number';
    case 'stop-clients':
      return (
        ['cancel', 'terminate'].includes(request.action) &&
        Array.isArray(request.targets) &&
        request.targets.every(target => typeof target?.id === 'string')
      );
    default:
      request satisfies never;
      return false;
  }
}

export interface PeerKey {
  /** Tells the other side which key to use, because the password may be changing. */
  readonly identity: string;
  readonly psk: Buffer;
}

const MAX_CACHED_KEYS = 16;
const keysByPassword = new Map<string, PeerKey>();

/** Guessing the password from a handshake costs as much as it does with PostgreSQL's SCRAM. */
export function derivePeerKey(password: string): PeerKey {
  const cached = keysByPassword.get(password);
  if (cached) return cached;
  const psk = pbkdf2Sync(password, 'understudy proxy peers', 4096, 32, 'sha256');
  const key = { psk, identity: createHash('sha256').update(psk).digest('hex').slice(0, 16) };
  if (keysByPassword.size >= MAX_CACHED_KEYS) keysByPassword.clear();
  keysByPassword.set(password, key);
  return key;
}

export function sendMessage(socket: Socket, message: object): void {
  if (socket.writable) socket.write(`${JSON.stringify(message)}\n`);
}

/** Destroys the socket if a line is too long or is not JSON, or if `onMessage` throws. */
export function receiveMessages<Message>(socket: Socket, onMessage: (message: Message) => void): void {
  let rest = '';
  socket.setEncoding('utf8').on('data', (text: string) => {
    const lines = (rest + text).split('\n');
    rest = lines.pop()!;
    try {
      if (rest.length > MAX_LINE_LENGTH) throw new Error('a message is too long');
      for (const line of lines) onMessage(JSON.parse(line));
    } catch (error) {
      socket.destroy(error as Error);
    }
  });
}
