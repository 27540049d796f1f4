// Adds Unix socket paths to the topology for servers on the proxy's machine.

import { join } from 'node:path';
import type { RoutableServer, Topology } from '@understudy/core/routing';
import { socketPath } from '../../postgres/socket.ts';

/** Returns the topology with each server's Unix socket, located in its member's subdirectory of `membersDirectory`. A Unix socket costs both the router and the server much less than TCP (docs/performance.md). */
export function withSockets(topology: Topology, membersDirectory: string): Topology {
  const local = (server: RoutableServer): RoutableServer => {
    const socket = socketPath(join(membersDirectory, server.id), server.port);
    return socket === null ? server : { ...server, socket };
  };
  const { primary, replicas } = topology;
  return { ...topology, primary: onPrimary(primary, local), replicas: replicas.map(local) };
}

function onPrimary(primary: Topology['primary'], local: (server: RoutableServer) => RoutableServer): Topology['primary'] {
  if (primary.kind !== 'absent') return { ...primary, server: local(primary.server) };
  const { last, next } = primary;
  return { ...primary, ...(last ? { last: local(last) } : {}), ...(next ? { next: local(next) } : {}) };
}
