// Assembles the HTTP API as a Hono application: middleware, error handling, health checks and the read-only routes.
// Operations, the tour and the dashboard are registered by their own modules.

import {
  computeFailoverTiming,
  type MemberId,
  parseBytes,
  type Settings,
  UnderstudyError,
} from '@understudy/core/cluster';
import { hideNamesInAlarm, hideNamesInEvent } from '@understudy/core/failover';
import { isLoopback } from '@understudy/core/routing';
import { type Context, Hono, type MiddlewareHandler } from 'hono';
import { secureHeaders } from 'hono/secure-headers';
import * as z from 'zod';
import { addAccessRoutes } from './access.ts';
import { addActivityRoutes } from './activity.ts';
import { addDashboardRoutes } from './dashboard.ts';
import { addDeclarationRoutes } from './declarations.ts';
import { addErrorHandlers, toErrorResponse } from './errors.ts';
import { createEventStream, DEFAULT_EVENTS_PER_RESPONSE, type EventSource, MAX_EVENTS_PER_RESPONSE } from './events.ts';
import { addExtensionRoutes } from './extensions.ts';
import type { ClusterFacade, OperationRequest } from './facade.ts';
import { checkHealth, HEALTH_CHECKS, type HealthCheckPath } from './health.ts';
import { FailoverMetrics } from './metrics/failover-metrics.ts';
import { addOperationRoutes, buildRestartRequest, resolveMemberId, validateRequest } from './operations.ts';
import { removeUrlPassword } from './redact.ts';
import { applyDelayMsSchema, majorSchema, memberIdSchema, PLANNABLE_OPERATIONS } from './request-schemas.ts';
import {
  isBearerToken,
  rejectCrossSiteRequests,
  rejectDnsRebinding,
  requireStatusToken,
  requireToken,
} from './security.ts';
import { addSettingsRoutes } from './settings.ts';
import { createStatementSampleStream } from './statements.ts';
import { addTestingRoutes } from './testing.ts';
import { addTourRoutes } from './tour.ts';
import type { OperationPlanResponse, StatusDocument } from './types.ts';
import { buildResourceUsageResponse } from './warnings.ts';

export interface ApiOptions {
  /** The listen address. On a loopback address, the Host header is checked to prevent DNS rebinding. */
  readonly host: string;
  /**
   * Directory with the built dashboard's index.html. If this is null or the directory does not exist, a plain status
   * page is served.
   */
  readonly dashboardDirectory: string | null;
  readonly version: string;
  /** Whether reading needs the token. The default is `auto`. */
  readonly reads?: Settings['httpReads'];
  /**
   * The local member. A health check applies to this member unless the request names another. If neither is given, the
   * check passes if any member satisfies it.
   */
  readonly member?: MemberId;
  /** Idle time after which an event stream sends a keep-alive comment. */
  readonly keepAliveMs?: number;
}

/** Creates an API without routes, with the headers and checks that all routes need. */
export function createApp(host: string): Hono {
  const app = new Hono({ strict: false });
  app.use(secureHeaders({ strictTransportSecurity: false, contentSecurityPolicy: CONTENT_SECURITY_POLICY }));
  app.use(rejectDnsRebinding(host));
  app.use(disableCaching);
  addErrorHandlers(app);
  return app;
}

/** Creates the HTTP API of a cluster. Use `serveApi` to listen on a port. */
export function createApi(facade: ClusterFacade, options: ApiOptions): Hono {
  const app = createApp(options.host);
  addHealthRoutes(app, facade, options.member);
  const guardedPaths = listGuardedReadPaths(options);
  for (const path of guardedPaths)
    app.get(path, path === '/status' || path === '/load' ? requireStatusToken(facade) : requireToken(facade));
  addReadRoutes(app, facade, options);
  addOperationRoutes(app, facade);
  addSettingsRoutes(app, facade);
  addExtensionRoutes(app, facade);
  addActivityRoutes(app, facade);
  addAccessRoutes(app, facade);
  addDeclarationRoutes(app, facade);
  addTestingRoutes(app, facade);
  addTourRoutes(app, facade);
  addDashboardRoutes(app, facade, options.dashboardDirectory, guardedPaths.length > 0);
  return app;
}

/**
 * Load balancers have no token, so the health checks stay open. By default the metrics do too, because the token would
 * let a monitoring system change the cluster.
 */
export function listGuardedReadPaths({ reads = 'auto', host }: Pick<ApiOptions, 'reads' | 'host'>): readonly string[] {
  if (reads === 'open' || (reads === 'auto' && isLoopback(host))) return [];
  const paths = ['/status', '/samples', '/load', '/history', '/events', '/plan', '/tour'];
  return reads === 'token' ? [...paths, '/metrics'] : paths;
}

/** Keeps intermediate caches from serving an outdated cluster state. */
const disableCaching: MiddlewareHandler = async (c, next) => {
  await next();
  if (c.res.headers.get('Content-Type')?.startsWith('application/json')) c.header('Cache-Control', 'no-store');
};

/**
 * The dashboard loads nothing from other origins. Inline styles are allowed because the charts set the sizes of their
 * elements.
 */
const CONTENT_SECURITY_POLICY = {
  defaultSrc: ["'self'"],
  styleSrc: ["'self'", "'unsafe-inline'"],
  imgSrc: ["'self'", 'data:'],
  frameAncestors: ["'none'"],
  baseUri: ["'none'"],
  formAction: ["'self'"],
};

/**
 * HAProxy checks with OPTIONS, HEAD or GET, and all three get the same status code. HEAD is not listed, because Hono
 * serves it with the GET handler.
 */
const HEALTH_METHODS = ['GET', 'OPTIONS'];

function addHealthRoutes(app: Hono, facade: ClusterFacade, localMember: MemberId | undefined): void {
  const respond = (c: Context, path: HealthCheckPath, id: string | undefined): Response => {
    const member = id === undefined && localMember !== undefined ? localMember : resolveMemberId(facade, id);
    const { ok, body } = checkHealth(facade.status(), { path, member, maxLagBytes: parseLagParameter(c) });
    return c.req.method === 'OPTIONS' ? c.body(null, ok ? 200 : 503) : c.json(body, ok ? 200 : 503);
  };
  // HAProxy's default check, which Patroni answers as /primary. GET / is the dashboard.
  app.options('/', c => respond(c, 'primary', c.req.query('member')));
  for (const path of Object.keys(HEALTH_CHECKS) as HealthCheckPath[]) {
    app.on(HEALTH_METHODS, `/${path}`, c => respond(c, path, c.req.query('member')));
    app.on(HEALTH_METHODS, `/members/:id/${path}`, c => respond(c, path, c.req.param('id')));
  }
}

function parseLagParameter(c: Context): number | null {
  const text = c.req.query('lag');
  if (text === undefined) return null;
  const bytes = parseBytes(text);
  if (bytes === null) throw new UnderstudyError('bad-request', { why: `lag ${text} is not a size such as 10MB` });
  return bytes;
}

/** The query parameters of GET /plan, the dry run of an operation. */
const planQuerySchema = z.strictObject({
  kind: z.enum(PLANNABLE_OPERATIONS),
  /** The new primary for `switchover` and `failover`. Otherwise the member to remove, rebuild, restart or move. */
  member: memberIdSchema.optional(),
  acceptDataLoss: z.enum(['true', 'false']).optional(),
  ignoreArchive: z.enum(['true', 'false']).optional(),
  all: z.enum(['true', 'false']).optional(),
  allowDowngrade: z.enum(['true', 'false']).optional(),
  /** For `move`: the member that replaces `member`. */
  to: memberIdSchema.optional(),
  applyDelayMs: z.coerce.number().pipe(applyDelayMsSchema).optional(),
  /** For `add-replica`: the member that the new replica streams from. */
  follows: memberIdSchema.optional(),
  /** For `promote`: promote even if the source cluster still accepts writes, which causes split brain. */
  split: z.enum(['true', 'false']).optional(),
  /** For `major-upgrade`: the new version. */
  major: z.coerce.number().pipe(majorSchema).optional(),
  standbyOf: z.string().max(4096).optional(),
});

const eventsQuerySchema = z.strictObject({
  after: z.coerce.number().int().min(0).optional(),
  limit: z.coerce.number().int().min(1).optional(),
});

/** Interval of keep-alive comments on event streams. HTTP proxies may close a connection that stays idle for longer. */
const KEEP_ALIVE_MS = 15_000;

function addReadRoutes(app: Hono, facade: ClusterFacade, options: ApiOptions): void {
  const hasToken = (c: Context): boolean => isBearerToken(c.req.header('authorization'), facade.token);
  // Any local user can reach a loopback address, including those who may not log in to a database.
  const showsNames = (c: Context): boolean => options.reads === 'open' || hasToken(c);
  app.get('/status', c => {
    const status = withoutRouterPassword(facade.status());
    const alarms = showsNames(c) ? status.alarms : status.alarms.map(hideNamesInAlarm);
    return c.json({ ...(hasToken(c) ? status : withoutStatements(status)), alarms });
  });
  // Requires the token, because SQL statements reveal what an application does, even with the literals removed.
  app.get('/statements', rejectCrossSiteRequests(), requireToken(facade), c =>
    c.body(createStatementSampleStream(facade, options.keepAliveMs ?? KEEP_ALIVE_MS), 200, STREAM_HEADERS),
  );
  app.get('/samples', c => c.json({ samples: facade.statusSamples() }));
  app.get('/load', async c =>
    c.json(buildResourceUsageResponse(await facade.resourceUsage(), facade.status(), Date.now())),
  );
  app.get('/history', c =>
    c.json({ terms: facade.state().history.map(record => ({ ...record, timing: computeFailoverTiming(record) })) }),
  );
  const eventsWithoutNames: EventSource = {
    eventsAfter: (afterId, limit) => facade.eventsAfter(afterId, limit).map(hideNamesInEvent),
    subscribe: listener => facade.subscribe(listener),
  };
  app.get('/events', c =>
    respondWithEvents(c, showsNames(c) ? facade : eventsWithoutNames, options.keepAliveMs ?? KEEP_ALIVE_MS),
  );
  // A plan can name tables. The dry run of a demotion also sends the replication password to a server that the request
  // names, and that of a rollback writes to the cluster state.
  app.get('/plan', (c, next) =>
    showsNames(c) && !['demote', 'rollback-upgrade'].includes(c.req.query('kind') ?? '')
      ? next()
      : requireToken(facade)(c, next),
  );
  app.get('/plan', async c => {
    const query = validateRequest(planQuerySchema, c.req.query());
    // When planning to move a member, do not require that member to exist. A repeated request may name a member that
    // has already been moved and removed.
    const member = query.kind === 'move' ? (query.member ?? null) : resolveMemberId(facade, query.member);
    resolveMemberId(facade, query.follows);
    return c.json(await respondWithPlan(facade, toOperationRequest(member, query)));
  });
  const failoverMetrics = new FailoverMetrics(facade);
  app.get('/metrics', async c => {
    const inputs = {
      status: facade.status(),
      history: facade.state().history,
      resourceUsage: await facade.resourceUsage(),
      failoverMetrics,
      version: options.version,
    };
    // Loaded on demand: prom-client takes longer to load than the rest of the API, and most development clusters are
    // never scraped.
    const { METRICS_CONTENT_TYPE, renderMetrics } = await import('./metrics/render.ts');
    const body = await renderMetrics(inputs);
    return c.body(body, 200, { 'Content-Type': METRICS_CONTENT_TYPE });
  });
  app.get('/url', rejectCrossSiteRequests(), requireToken(facade), async c => {
    const role = c.req.query('role') ?? 'router';
    if (role !== 'router' && role !== 'primary' && role !== 'replica' && role !== 'agent') {
      throw new UnderstudyError('bad-request', { why: `role ${role} is none of router, primary, replica` });
    }
    return c.json({ url: await facade.verifiedUrl(role) });
  });
  app.get('/openapi.json', async c => c.json((await import('./openapi.ts')).buildOpenApiDocument(options.version)));
}

function withoutRouterPassword(status: StatusDocument): StatusDocument {
  return { ...status, endpoints: { ...status.endpoints, router: removeUrlPassword(status.endpoints.router) } };
}

/** Texts of statements need the token, as the stream of statements does. */
function withoutStatements(status: StatusDocument): StatusDocument {
  const { reads } = status;
  const members = status.members.map(member =>
    member.replayBlocker ? { ...member, replayBlocker: { ...member.replayBlocker, statement: undefined } } : member,
  );
  if (reads === undefined) return { ...status, members };
  return {
    ...status,
    members,
    reads: { ...reads, reasons: reads.reasons.map(reason => ({ ...reason, example: undefined })) },
  };
}

async function respondWithPlan(facade: ClusterFacade, request: OperationRequest): Promise<OperationPlanResponse> {
  try {
    const { member, steps, warnings } = await facade.plan(request);
    const losses = warnings.length > 0 ? { losses: warnings } : {};
    return { allowed: true, member, steps: [...steps, ...warnings], refusal: null, ...losses };
  } catch (error) {
    if (!(error instanceof UnderstudyError)) throw error;
    return { allowed: false, member: null, steps: [], refusal: toErrorResponse(error).error };
  }
}

function toOperationRequest(member: string | null, query: z.infer<typeof planQuerySchema>): OperationRequest {
  const { kind, acceptDataLoss, ignoreArchive, all, to, applyDelayMs, follows, split, standbyOf } = query;
  switch (kind) {
    case 'switchover':
      return { kind, to: member, ...(acceptDataLoss === 'true' && { acceptDataLoss: true }) };
    case 'failover':
      return { kind, to: member, acceptDataLoss: acceptDataLoss === 'true', ignoreArchive: ignoreArchive === 'true' };
    case 'remove-replica':
    case 'rebuild-replica':
      if (member === null) throw new UnderstudyError('bad-request', { why: 'member is missing' });
      return { kind, id: member };
    case 'restart':
      return buildRestartRequest(member, all === 'true');
    case 'move':
      if (member === null || to === undefined)
        throw new UnderstudyError('bad-request', { why: 'member or to is missing' });
      return { kind, from: member, to };
    case 'promote':
      return {
        kind,
        acceptDataLoss: acceptDataLoss === 'true',
        ignoreArchive: ignoreArchive === 'true',
        split: split === 'true',
      };
    case 'demote':
      if (standbyOf === undefined) throw new UnderstudyError('bad-request', { why: 'standbyOf is missing' });
      return { kind, standbyOf, acceptDataLoss: acceptDataLoss === 'true' };
    case 'add-replica':
      return { kind, applyDelayMs, follows: follows ?? null };
    case 'upgrade':
      return { kind, allowDowngrade: query.allowDowngrade === 'true' };
    case 'major-upgrade':
      if (query.major === undefined) throw new UnderstudyError('bad-request', { why: 'major is missing' });
      return { kind, to: query.major };
    case 'confirm-upgrade':
    case 'rollback-upgrade':
    case 'pause':
    case 'resume':
    case 'shutdown':
      return { kind };
    default:
      return kind satisfies never;
  }
}

function respondWithEvents(c: Context, facade: EventSource, keepAliveMs: number): Response {
  const { after, limit = DEFAULT_EVENTS_PER_RESPONSE } = validateRequest(eventsQuerySchema, c.req.query());
  const lastEventId = Number(c.req.header('last-event-id') ?? Number.NaN);
  const afterId = Number.isSafeInteger(lastEventId) ? lastEventId : (after ?? null);
  const cappedLimit = Math.min(limit, MAX_EVENTS_PER_RESPONSE);
  if (!(c.req.header('accept') ?? '').includes('text/event-stream')) {
    return c.json({ events: facade.eventsAfter(afterId ?? 0, cappedLimit) });
  }
  return c.body(createEventStream(facade, { afterId, limit: cappedLimit, keepAliveMs }), 200, STREAM_HEADERS);
}

const STREAM_HEADERS = {
  'Content-Type': 'text/event-stream; charset=utf-8',
  'Cache-Control': 'no-cache, no-transform',
  'X-Accel-Buffering': 'no',
};
