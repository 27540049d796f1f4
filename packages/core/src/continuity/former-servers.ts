// Decides whether a connection may stay open under the current topology. A server that has lost its role may be on a
// lost machine, which closes no connection and answers no request.

import { getServerKey, type IdentifiedAddress } from '../routing/address.ts';
import type { Topology } from '../routing/topology.ts';

/**
 * Work that cannot continue on another connection:
 *
 * - `commit`: a commit has not received its transaction ID, without which its outcome cannot be looked up.
 * - `response`: the client has received part of a response.
 * - `snapshot`: the session's transaction has a snapshot on a replica.
 */
export type UnfinishedWork = 'commit' | 'response' | 'snapshot';

export interface ConnectionFacts {
  readonly member: string;
  readonly address: IdentifiedAddress;
  /** The role for which the connection was opened. The router's own lookups can use `any` server. */
  readonly role: 'primary' | 'replica' | 'any';
  /** The term in which the connection was opened. */
  readonly term: number;
  readonly work: UnfinishedWork | null;
}

/**
 * - `finish`: the connection stays open until its work is done.
 * - `finish-soon`: the same, but only for a grace period.
 * - `await-transaction-id`: the connection stays open until the server's next output, for a grace period.
 */
export type ConnectionDecision = 'keep' | 'close' | 'finish' | 'finish-soon' | 'await-transaction-id';

/** True if `member` is the primary, whether or not it accepts writes yet. */
export const isPrimary = ({ primary }: Topology, member: string): boolean =>
  primary.kind !== 'absent' && primary.server.id === member;

/** A connection whose server has lost its role is closed at once, unless that would fail work which may still end. */
export function decideOnConnection(connection: ConnectionFacts, topology: Topology): ConnectionDecision {
  const { member, address, role, term, work } = connection;
  const { primary, replicas } = topology;
  const isSameServer = (server: IdentifiedAddress): boolean => getServerKey(server) === getServerKey(address);
  if (role === 'any')
    return replicas.some(isSameServer) || (primary.kind !== 'absent' && isSameServer(primary.server))
      ? 'keep'
      : 'close';
  if (role === 'primary') {
    if (term >= topology.term) return 'keep';
    return work === 'commit' ? 'await-transaction-id' : 'close';
  }
  // A session judges its connection by the position of the replica with that ID, which may be another server now.
  const listed = replicas.find(({ id }) => id === member);
  if (listed !== undefined) return isSameServer(listed) ? 'keep' : 'close';
  // A promotion does not interrupt a statement.
  if (isPrimary(topology, member)) return work === 'response' ? 'finish' : 'close';
  // The replica may be back in a moment, as after a failover, or when a reload has reached it first.
  const keepsSnapshot = work === 'snapshot' && (primary.kind === 'open' || primary.kind === 'draining');
  return work === 'response' || keepsSnapshot ? 'finish-soon' : 'close';
}
