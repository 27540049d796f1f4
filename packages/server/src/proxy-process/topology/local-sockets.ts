// Adds Unix socket paths to the topology for servers on the proxy's machine.

import { join } from 'node:path';
import type { RoutableServer, Topology } from '@understudy/core/routing';
import { socketPath } from '@understudy/postgres/client';

/**
 * Returns the topology with the path added for each server that has a Unix socket. The socket is in the member's
 * subdirectory of `membersDirectory`. See `RoutableServer.socket`.
 */
export function withUnixSockets(topology: Topology, membersDirectory: string): Topology {
  const addSocket = (server: RoutableServer): RoutableServer => {
    const socket = socketPath(join(membersDirectory, server.id), server.port);
    return socket === null ? server : { ...server, socket };
  };
  const { primary } = topology;
  const replicas = topology.replicas.map(addSocket);
  if (primary.kind !== 'absent')
    return { ...topology, replicas, primary: { ...primary, server: addSocket(primary.server) } };
  const { last, next } = primary;
  const servers = { ...(last && { last: addSocket(last) }), ...(next && { next: addSocket(next) }) };
  return { ...topology, replicas, primary: { ...primary, ...servers } };
}
