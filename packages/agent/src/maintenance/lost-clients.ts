// Ends the backends of clients and routers that are gone, so that their locks are freed. The server's keepalives do
// not suffice: none is sent while output is unacknowledged, and a running statement does not look at its socket.

import { isLoopback } from '@understudy/core/routing';
import { PEER_TIMES, watchForLostPeers } from '@understudy/os/lost-peers';
import { STAT_ACTIVITY_SQL } from '@understudy/postgres/client';
import type { PostgresServer } from '@understudy/postgres/instance';

const QUERY_TIMEOUT_MS = 3000;

/** Watches the server's connections for as long as the process runs. */
export function terminateLostClients(server: PostgresServer, log: (line: string) => void): void {
  const { port, listenAddress } = server.spec.settings;
  if (isLoopback(listenAddress)) return;
  watchForLostPeers(PEER_TIMES.serverUnansweredMs, async peers => {
    const clients = peers.flatMap(({ localPort, remoteAddress, remotePort }) =>
      localPort === port ? `('${remoteAddress}'::inet, ${remotePort})` : [],
    );
    if (clients.length === 0 || server.pid === null) return;
    try {
      // The end of a wait for synchronous standbys would show other sessions a commit that a failover may lose.
      const [rows = []] = await server.withMaintenanceConnection(QUERY_TIMEOUT_MS, connection =>
        connection.query(`SELECT pid, client_addr, pg_terminate_backend(pid) FROM ${STAT_ACTIVITY_SQL}
          WHERE (client_addr, client_port) IN (VALUES ${clients}) AND wait_event IS DISTINCT FROM 'SyncRep'`),
      );
      for (const row of rows)
        log(`terminated backend ${row['pid']}, because ${row['client_addr']} has stopped answering`);
    } catch (error) {
      log(`terminating the backends of lost clients: ${(error as Error).message}`);
    }
  });
}
