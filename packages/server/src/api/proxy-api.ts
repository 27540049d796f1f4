// The HTTP API of `understudy proxy`. Every proxy has health checks and its own metrics. In a cluster, the members
// offer the status and the operations; a proxy for external servers offers its own.

import { UnderstudyError } from '@understudy/core/cluster';
import { type AlarmCode, type AlarmDetails, CONDITIONS, formatAlarm } from '@understudy/core/failover';
import {
  describeFullRouter,
  describeOutage,
  type ExternalAlarmCode,
  type ExternalClusterStatus,
  findCapacityLimit,
  summarizeReads,
} from '@understudy/core/routing';
import type { Hono } from 'hono';
import { addActivityRoutes } from './activity.ts';
import { type ApiOptions, createApp, listGuardedReadPaths } from './create.ts';
import { addClientsPage } from './dashboard.ts';
import type { ExternalProxyStatus } from './external-proxy-status.ts';
import type { ActivityController } from './facade.ts';
import { createOperationGuards } from './operations.ts';
import { isBearerToken, rejectCrossSiteRequests, requireToken } from './security.ts';
import type { RouterStatus, SettingsResponse } from './types.ts';

export interface ProxyFacade {
  readonly token: string;
  /** The name of the proxy's cluster, or null for external servers. */
  readonly cluster: string | null;
  status(): RouterStatus;
  /** The address for clients, or null while the proxy stops. */
  address(): string | null;
  /** The router's view of external servers, or null before its first report. */
  servers(): ExternalClusterStatus | null;
  /** Returns a URL with which a client can log in to the proxy, or null while it starts. */
  url(): string | null;
  settings(): SettingsResponse['processes'];
  settingsWarning(): string | undefined;
  readonly activity: ActivityController;
}

const STARTING: ExternalClusterStatus = {
  term: 0,
  primary: null,
  servers: [],
  alarms: [{ code: 'no-primary', member: '', message: 'The proxy is starting.' }],
};

/** Returns the alarms about the router itself, as opposed to those about its servers. */
export function listRouterAlarms({
  traffic,
  full,
  expiringCertificate: why,
}: RouterStatus): ExternalClusterStatus['alarms'] {
  const alarms: ExternalClusterStatus['alarms'][number][] = [];
  const raise = (code: AlarmCode & ExternalAlarmCode, member: string, details: AlarmDetails): number =>
    alarms.push({ code, member, message: formatAlarm(CONDITIONS[code], details) });
  for (const member of traffic?.exhaustedServers ?? []) raise('connections-exhausted', member, { member });
  if (full) raise('router-full', 'router', describeFullRouter(full));
  if (why) raise('certificate-expires', 'router', { why });
  if (traffic?.outageReads?.state === 'stale')
    alarms.push({ code: 'stale-reads', member: 'router', message: describeOutage(traffic.outageReads) });
  return alarms;
}

/** Builds the status. Without `showsStatements`, it has no examples of the application's SQL. */
function buildStatus(facade: ProxyFacade, showsStatements: boolean): ExternalProxyStatus {
  const { servers, ...cluster } = facade.servers() ?? STARTING;
  const router = facade.status();
  const { traffic, outages } = router;
  cluster.alarms = [...cluster.alarms, ...listRouterAlarms(router)];
  const verdict =
    cluster.primary === null ? 'no-primary' : cluster.alarms.length > 0 || outages ? 'degraded' : 'healthy';
  const listening = outages ? null : facade.address();
  const settingsWarning = facade.settingsWarning();
  const status = { kind: 'proxy', verdict, listening, ...cluster, members: servers, router, settingsWarning } as const;
  if (traffic === undefined) return status;
  const { examples: _, ...readRoutes } = traffic.readRoutes;
  const limit = traffic.load && findCapacityLimit(traffic.load, []);
  return {
    ...status,
    ...(limit && { limit }),
    router: { ...router, traffic: { ...traffic, readRoutes } },
    reads: summarizeReads(showsStatements ? traffic.readRoutes : readRoutes),
  };
}

type HealthChecks = Readonly<Record<string, (status: ExternalProxyStatus) => boolean>>;

/**
 * Readiness does not depend on the primary: during a failover the proxy must keep its clients, whose statements wait.
 */
const ROUTER_CHECKS: HealthChecks = {
  liveness: () => true,
  router: ({ listening }) => listening !== null,
  readiness: ({ listening }) => listening !== null,
  health: ({ listening }) => listening !== null,
};
const EXTERNAL_CHECKS: HealthChecks = {
  ...ROUTER_CHECKS,
  health: ({ listening, members }) => listening !== null && members.length > 0,
  primary: ({ listening, primary }) => listening !== null && primary !== null,
  replica: ({ listening, members }) => listening !== null && members.some(({ servesReads }) => servesReads),
};

export function createProxyApi(
  facade: ProxyFacade,
  options: Pick<ApiOptions, 'host' | 'reads' | 'version' | 'dashboardDirectory'>,
): Hono {
  const { cluster } = facade;
  const app = createApp(options.host);
  for (const [path, check] of Object.entries(cluster === null ? EXTERNAL_CHECKS : ROUTER_CHECKS))
    app.on(['GET', 'OPTIONS'], `/${path}`, c => {
      const status = buildStatus(facade, false);
      return c.json(
        cluster === null ? { verdict: status.verdict } : { listening: status.listening },
        check(status) ? 200 : 503,
      );
    });
  for (const path of listGuardedReadPaths(options)) app.get(path, requireToken(facade));
  app.get('/metrics', async c => {
    const { METRICS_CONTENT_TYPE, renderProxyMetrics } = await import('./metrics/render.ts');
    const body = await renderProxyMetrics(buildStatus(facade, false), cluster, options.version);
    return c.body(body, 200, { 'Content-Type': METRICS_CONTENT_TYPE });
  });
  if (cluster === null) addExternalRoutes(app, facade, options.dashboardDirectory);
  else
    app.all('*', () =>
      refuse('this is a proxy of a cluster, with only health checks and /metrics. Use the URL of a member'),
    );
  return app;
}

function refuse(why: string): never {
  throw new UnderstudyError('bad-request', { why });
}

function addExternalRoutes(app: Hono, facade: ProxyFacade, dashboardDirectory: string | null): void {
  app.get('/status', c => c.json(buildStatus(facade, isBearerToken(c.req.header('authorization'), facade.token))));
  app.get('/url', rejectCrossSiteRequests(), requireToken(facade), c => {
    if ((c.req.query('role') ?? 'router') !== 'router') refuse('a proxy for external servers has only its own URL');
    return c.json({ url: facade.url() ?? refuse('the proxy still waits for its servers') });
  });
  app.get('/settings', ...createOperationGuards(facade), c =>
    c.json({ cluster: {}, members: [], processes: facade.settings() } satisfies SettingsResponse),
  );
  app.post('/settings', () => {
    const why =
      "a proxy for external servers has no cluster state. Set its own settings in understudy.yaml, which it reads again by itself, and PostgreSQL's on the servers";
    throw new UnderstudyError('bad-setting', { why });
  });
  addActivityRoutes(app, facade);
  addClientsPage(app, dashboardDirectory);
}
