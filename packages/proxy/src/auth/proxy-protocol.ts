// Reads the header of the PROXY protocol, versions 1 and 2, in which a load balancer passes on its client's address.
// Source: doc/proxy-protocol.txt in HAProxy.

import { isIP, type Socket } from 'node:net';
import { readNextSocketChunk } from '@understudy/router';
import { ProtocolError } from '@understudy/wire';
import { PEER_PREAMBLE } from '../peers/peer-protocol.ts';
import { normalizeAddress } from './addresses.ts';

export interface ClientAddress {
  readonly host: string;
  readonly port: number;
}

interface ProxyHeader {
  /** Null if the load balancer names no client, as in its own health checks. */
  readonly source: ClientAddress | null;
  /** Bytes received after the header. */
  readonly unreadBytes: Buffer;
}

const V1_SIGNATURE = Buffer.from('PROXY ');
const V1_MAX_BYTES = 107;
const V2_SIGNATURE = Buffer.from('\r\n\r\n\0\r\nQUIT\n');
const V2_FIXED_BYTES = 16;
const [V2_LOCAL, V2_PROXY] = [0x20, 0x21];
const [V2_UNSPECIFIED, V2_TCP4, V2_TCP6] = [0x00, 0x11, 0x21];

/** Returns null if the peer disconnects. Throws ProtocolError. The caller is responsible for the timeout. */
export async function readProxyHeader(socket: Socket): Promise<ProxyHeader | null> {
  let data: Buffer = Buffer.alloc(0);
  for (;;) {
    const chunk = await readNextSocketChunk(socket);
    if (chunk === null) return null;
    data = Buffer.concat([data, chunk]);
    const header = parseProxyHeader(data);
    if (header !== null) return header;
  }
}

/** Returns null if more bytes are needed. Throws ProtocolError. */
export function parseProxyHeader(data: Buffer): ProxyHeader | null {
  const mayBeginWith = (signature: Buffer): boolean =>
    data.subarray(0, signature.length).equals(signature.subarray(0, data.length));
  if (mayBeginWith(V1_SIGNATURE)) return parseVersion1(data);
  if (mayBeginWith(V2_SIGNATURE)) return parseVersion2(data);
  // Another proxy may run on the load balancer's machine. It sends its preamble in one piece.
  if (data.equals(PEER_PREAMBLE)) return { source: null, unreadBytes: data };
  throw new ProtocolError('a connection from an address in proxy.trustedProxies must begin with a PROXY header');
}

const malformed = (): ProtocolError => new ProtocolError('malformed PROXY header');

function parseVersion1(data: Buffer): ProxyHeader | null {
  const end = data.subarray(0, V1_MAX_BYTES).indexOf('\r\n');
  if (end === -1 && data.length < V1_MAX_BYTES) return null;
  if (end === -1) throw malformed();
  const line = data.toString('latin1', 0, end);
  const unreadBytes = data.subarray(end + 2);
  if (/^PROXY UNKNOWN( |$)/.test(line)) return { source: null, unreadBytes };
  const [, family, host = '', port] = /^PROXY TCP([46]) ([\da-fA-F.:]+) \S+ (\d{1,5}) \d{1,5}$/.exec(line) ?? [];
  if (isIP(host) !== Number(family) || Number(port) > 65_535) throw malformed();
  return { source: { host: normalizeAddress(host), port: Number(port) }, unreadBytes };
}

function parseVersion2(data: Buffer): ProxyHeader | null {
  if (data.length < V2_FIXED_BYTES) return null;
  const [command, family, end] = [data[12], data[13], V2_FIXED_BYTES + data.readUInt16BE(14)];
  if (command !== V2_LOCAL && command !== V2_PROXY) throw malformed();
  if (data.length < end) return null;
  const [body, unreadBytes] = [data.subarray(V2_FIXED_BYTES, end), data.subarray(end)];
  if (command === V2_LOCAL || family === V2_UNSPECIFIED) return { source: null, unreadBytes };
  const addressBytes = family === V2_TCP4 ? 4 : 16;
  if ((family !== V2_TCP4 && family !== V2_TCP6) || body.length < 2 * addressBytes + 4) throw malformed();
  const address = body.subarray(0, addressBytes);
  const host = family === V2_TCP4 ? address.join('.') : address.toString('hex').replace(/.{4}(?!$)/g, '$&:');
  return { source: { host: normalizeAddress(host), port: body.readUInt16BE(2 * addressBytes) }, unreadBytes };
}
