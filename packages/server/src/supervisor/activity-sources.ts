// Connects the list of clients to routers in other processes, and to external servers.

import { parseAddress } from '@understudy/core/routing';
import type { ActivitySources, RouterSource } from '@understudy/proxy/activity';
import { getProxyName, type ProxyOptions } from '@understudy/proxy/options';
import type { ProxyProcess } from './processes/proxy-process.ts';
import { parseClientsResponse } from './proxy-messages.ts';

export const toRouterSource = (process: ProxyProcess): RouterSource => ({
  name: getProxyName(process.options),
  ask: request => process.askClients(request),
});

/** Returns the proxies that `options` name as peers. Their connections close when they have been idle for a while. */
export async function listRemoteRouters(options: ProxyOptions): Promise<readonly RouterSource[]> {
  // A supervisor loads the router's code only if it needs it.
  const { ProxyPeers } = await import('@understudy/proxy');
  const peers = new ProxyPeers(options, { request: async () => [] }, () => undefined);
  return (await peers.listRouters()).map(({ name, ask }) => ({
    name,
    ask: async request => parseClientsResponse(await ask(request)),
  }));
}

/** `getProcess` throws while the proxy waits for its servers. */
export function createExternalSources(getProcess: () => ProxyProcess): ActivitySources {
  return {
    routers: async () => [toRouterSource(getProcess()), ...(await listRemoteRouters(getProcess().options))],
    servers: () =>
      (getProcess().externalCluster?.servers ?? []).map(({ id, addresses: [address = id] }) => ({
        member: id,
        query: async (sql, timeoutMs) => {
          const { createServerSource } = await import('@understudy/proxy');
          return await createServerSource(id, parseAddress(address), getProcess().options).query(sql, timeoutMs);
        },
      })),
  };
}
