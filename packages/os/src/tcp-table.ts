// Finds the TCP connections whose peer does not answer, in successive readings of Linux's /proc/net/tcp and tcp6.
// The format is in Documentation/networking/proc_net_tcp.rst.

import { SocketAddress } from 'node:net';

export interface TcpPeer {
  readonly localPort: number;
  /** In the canonical form, as `socket.remoteAddress` has it. */
  readonly remoteAddress: string;
  readonly remotePort: number;
}

/** The connections that wait for an answer, by the two addresses of their row. */
export type UnansweredConnections = ReadonlyMap<
  string,
  {
    /** The retransmissions and probes since the last acknowledgement. */
    readonly attempts: number;
    /** The number of intervals between readings that have passed without an acknowledgement. */
    readonly intervals: number;
  }
>;

/** Probes of a full receive window are up to two minutes apart, so one or two lost packets prove nothing. */
const MIN_ATTEMPTS = 3;
/** Matches a row with attempts. Captures the addresses, the retransmissions (hexadecimal) and the probes (decimal). */
const UNANSWERED_ROW = /: (\w+:\w+ \w+:\w+) \w\w \S+ \S+ (?!0{8} +\d+ +0 )(\w{8}) +\d+ +(\d+) /g;

/**
 * Compares a reading with the previous one. A peer is lost if it has answered nothing for `maxIntervals`, or if the
 * kernel has dropped its unanswered connection. A peer that merely does not read still answers probes.
 */
export function findLostPeers(
  table: string,
  previous: UnansweredConnections,
  maxIntervals: number,
): { readonly unanswered: UnansweredConnections; readonly lost: readonly TcpPeer[] } {
  const unanswered = new Map(
    [...table.matchAll(UNANSWERED_ROW)].map(([, addresses, retransmissions, probes]) => {
      const attempts = Number.parseInt(retransmissions!, 16) + Number(probes);
      const before = previous.get(addresses!);
      return [addresses!, { attempts, intervals: before && attempts >= before.attempts ? before.intervals + 1 : 0 }];
    }),
  );
  const present = new Set(previous.size === 0 ? [] : table.match(/(?<=: )\w+:\w+ \w+:\w+/g));
  const lost = [
    ...[...unanswered].filter(([, { intervals }]) => intervals >= maxIntervals),
    ...[...previous].filter(([addresses]) => !present.has(addresses)),
  ].flatMap(([addresses, { attempts }]) => (attempts >= MIN_ATTEMPTS ? parsePeer(addresses) : []));
  return { unanswered, lost };
}

function parsePeer(addresses: string): TcpPeer {
  // The form is HOST:PORT HOST:PORT in hexadecimal, and a port has four digits.
  const space = addresses.indexOf(' ');
  const portBefore = (end: number): number => Number.parseInt(addresses.slice(end - 4, end), 16);
  // The kernel prints an address as 32-bit words in the machine's byte order.
  const words = addresses.slice(space).matchAll(/\w{8}/g);
  const bytes = Buffer.from(Uint32Array.from(words, ([word]) => Number.parseInt(word, 16)).buffer);
  const remoteAddress =
    bytes.length === 4
      ? bytes.join('.')
      : new SocketAddress({ address: bytes.toString('hex').replace(/.{4}\B/g, '$&:'), family: 'ipv6' }).address;
  return { localPort: portBefore(space), remoteAddress, remotePort: portBefore(addresses.length) };
}
