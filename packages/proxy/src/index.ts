// The router as a network server: sockets, TLS, authentication and the admin console. The caller supplies the topology,
// and starts processes and threads.

export { createServerSource } from './admin/server-source.ts';
export { type ClientTlsOptions } from './auth/client-tls.ts';
export { ProxyPeers } from './peers/proxy-peers.ts';
export { ProxyServer } from './proxy-server.ts';
export { type ProxyStats } from './proxy-stats.ts';
export { PerWorkerCounter } from './workers/shared-counts.ts';
export * from './workers/worker-context.ts';
