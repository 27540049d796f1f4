// The HTTP API of a proxy for external servers: health checks, status and metrics. It offers no operations.

import { UnderstudyError } from '@understudy/core/cluster';
import {
  type ExternalClusterStatus,
  findCapacityLimit,
  type RouterTraffic,
  summarizeReads,
} from '@understudy/core/routing';
import { Hono } from 'hono';
import { type ApiOptions, listGuardedReadPaths } from './create.ts';
import { asUnderstudyError, httpStatusForError, toErrorResponse } from './errors.ts';
import type { ExternalProxyStatus } from './external-proxy-status.ts';
import { isBearerToken, rejectCrossSiteRequests, rejectDnsRebinding, requireToken } from './security.ts';
import type { RouterStatus } from './types.ts';

/** The statistics that the proxy reports. */
interface ProxyStats extends RouterTraffic, Pick<RouterStatus, 'clients' | 'reads' | 'writes' | 'held'> {
  readonly listening: unknown;
  readonly externalCluster?: ExternalClusterStatus | undefined;
}

export interface ExternalProxyFacade {
  readonly token: string;
  /** The latest statistics, or null before the first. */
  readonly stats: ProxyStats | null;
  readonly listening: string | null;
  /** Returns a URL with which a client can log in to the proxy. */
  url(): string;
}

const STARTING: ExternalClusterStatus = {
  term: 0,
  primary: null,
  servers: [],
  alarms: [{ code: 'no-primary', member: '', message: 'The proxy is starting.' }],
};

/** Builds the status. Without `showsStatements`, it has no examples of the application's SQL. */
function buildStatus({ stats, listening }: ExternalProxyFacade, showsStatements: boolean): ExternalProxyStatus {
  const { servers, ...cluster } = stats?.externalCluster ?? STARTING;
  const verdict = cluster.primary === null ? 'no-primary' : cluster.alarms.length > 0 ? 'degraded' : 'healthy';
  const status = { kind: 'proxy', verdict, listening, ...cluster, members: servers } as const;
  if (stats === null) return { ...status, router: { clients: 0, reads: {}, writes: 0, held: 0, pid: process.pid } };
  const { clients, reads, writes, held, listening: _address, externalCluster: _cluster, ...traffic } = stats;
  const { total, recent } = traffic.readRoutes;
  const limit = traffic.load && findCapacityLimit(traffic.load, []);
  return {
    ...status,
    ...(limit && { limit }),
    router: { clients, reads, writes, held, pid: process.pid, traffic: { ...traffic, readRoutes: { total, recent } } },
    reads: summarizeReads(showsStatements ? traffic.readRoutes : { recent }),
  };
}

/**
 * Readiness does not depend on the primary: during a failover the proxy must keep its clients, whose statements wait.
 */
const HEALTH_CHECKS: Readonly<Record<string, (status: ExternalProxyStatus) => boolean>> = {
  liveness: () => true,
  router: ({ listening }) => listening !== null,
  readiness: ({ listening }) => listening !== null,
  health: ({ listening, members }) => listening !== null && members.length > 0,
  primary: ({ listening, primary }) => listening !== null && primary !== null,
  replica: ({ listening, members }) => listening !== null && members.some(({ servesReads }) => servesReads),
};

export function createExternalProxyApi(
  facade: ExternalProxyFacade,
  options: Pick<ApiOptions, 'host' | 'reads' | 'version'>,
): Hono {
  const app = new Hono({ strict: false });
  app.use(rejectDnsRebinding(options.host));
  app.onError((error, c) => {
    const understudyError = asUnderstudyError(error);
    return c.json(toErrorResponse(understudyError), httpStatusForError(understudyError.code));
  });
  app.notFound(c => c.json(toErrorResponse(new UnderstudyError('no-such-path', { path: c.req.path })), 404));
  for (const [path, check] of Object.entries(HEALTH_CHECKS))
    app.on(['GET', 'OPTIONS'], `/${path}`, c => {
      const status = buildStatus(facade, false);
      return c.json({ verdict: status.verdict }, check(status) ? 200 : 503);
    });
  for (const path of listGuardedReadPaths(options)) app.get(path, requireToken(facade));
  app.get('/status', c => c.json(buildStatus(facade, isBearerToken(c.req.header('authorization'), facade.token))));
  app.get('/metrics', async c => {
    const { METRICS_CONTENT_TYPE, renderExternalProxyMetrics } = await import('./metrics/render.ts');
    const body = await renderExternalProxyMetrics(buildStatus(facade, false), options.version);
    return c.body(body, 200, { 'Content-Type': METRICS_CONTENT_TYPE });
  });
  app.get('/url', rejectCrossSiteRequests(), requireToken(facade), c => {
    if ((c.req.query('role') ?? 'router') === 'router') return c.json({ url: facade.url() });
    throw new UnderstudyError('bad-request', { why: 'a proxy for external servers has only its own URL' });
  });
  return app;
}
