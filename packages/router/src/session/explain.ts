// Computes the route that a statement would take now, with the router's own decisions and without running it.

import { performance } from 'node:perf_hooks';
import type { MemberId } from '@understudy/core/cluster';
import {
  type ConsistencyLevel,
  createSessionConsistencyState,
  getStandbyClusterSource,
  narrowView,
  ReadWait,
  type RouteDecision,
  type RouteReason,
  routeReason,
} from '@understudy/core/routing';
import type { ParsedQuery } from '@understudy/sql';
import { SettingValueMap } from '../backend/settings-set.ts';
import type { DatabaseCaches } from '../catalog/database-registry.ts';
import { CHEAPER_ON_PRIMARY } from '../freshness/read-costs.ts';
import type { SessionContext } from '../frontend/session-context.ts';
import type { LoginDefaults } from '../pool/login-defaults.ts';
import {
  addSqlTextToRequest,
  type ClientRequest,
  createRequest,
  reclassifyRequest,
  recordCatalogState,
} from '../requests/client-request.ts';
import { describeRequest } from '../requests/description/describe-request.ts';
import type { RouterSettings } from '../state/router-settings.ts';
import { SessionSettings } from '../state/session-settings.ts';
import { createSessionState } from '../state/session-state.ts';
import { decideRoute, IDLE_ROUTE_CONTEXT } from './plan/route.ts';

/** How long an explanation waits for the catalog. It then gives the route that applies until the catalog is read. */
const CATALOG_TIMEOUT_MS = 2_000;

/** A session that has just logged in. */
export interface ExplainedSession {
  readonly caches: DatabaseCaches;
  readonly user: string;
  readonly routerSettings: RouterSettings;
  /** The settings of the role and the database. */
  readonly defaults: Pick<LoginDefaults, 'getValue'>;
}

export interface ExplainedRoute {
  /** `none` if the statement would wait for a server, or fail. */
  readonly destination: 'replica' | 'primary' | 'router' | 'none';
  /** The servers that could run the statement now. The first is the one that the load balancer picked. */
  readonly servers: readonly MemberId[];
  readonly reason: RouteReason;
  readonly parsed: ParsedQuery;
}

/** Returns the route of `sql` as the session's first statement, by itself or after a plain BEGIN. */
export async function explainRoute(
  context: SessionContext,
  { caches, user, routerSettings, defaults }: ExplainedSession,
  sql: string,
  scope: 'autocommit' | 'transaction',
): Promise<ExplainedRoute> {
  const state = createSessionState(
    routerSettings,
    new SessionSettings(SettingValueMap.EMPTY, user, name =>
      defaults.getValue(name, context.positions.configuredSettings),
    ),
  );
  if (scope === 'transaction') state.applyDeferredControl(await classify(caches, 'BEGIN'));
  const request = await classify(caches, sql);
  reclassifyRequest(request, caches.classifier, state.settings.searchPath);
  const text = request.texts[0]!;
  const { parsed } = text;
  const { topology } = context.topologyTracker;
  const primary = topology.primary.kind === 'open' ? topology.primary.server.id : null;
  const isStandby = getStandbyClusterSource(topology) !== null;
  const route = decideRoute(request, describeRequest(request), state, {
    ...IDLE_ROUTE_CONTEXT,
    status: state.status,
    hasDedicatedBackend: context.options.poolMode === 'session',
    clusterMode: isStandby ? 'standby' : 'read-write',
    // A delay that the router would accept does not change the route.
    clockWaitMs:
      parsed.dependsOnTime && context.positions.maxReplicaClockLagMs > context.options.freshWaitMs ? Infinity : 0,
    maxWaitMs: context.options.freshWaitMs,
    readsInTransactions: context.options.readsInTransactions,
  });
  switch (route.kind) {
    case 'read':
      if (routerSettings.route === 'auto' && context.readCosts.isCheaperOnPrimary(text, user))
        return { destination: 'primary', servers: [primary!], reason: CHEAPER_ON_PRIMARY, parsed };
      return { ...(await explainRead(context, user, routerSettings, route.level)), parsed };
    case 'primary':
      return primary === null
        ? {
            destination: 'none',
            servers: [],
            reason: routeReason(isStandby ? 'standby-cluster' : 'primary-absent'),
            parsed,
          }
        : { destination: 'primary', servers: [primary], reason: route.reason, parsed };
    case 'router':
    case 'local':
      return { destination: 'router', servers: [], reason: describeRequest(request).reason, parsed };
    case 'await':
    case 'delay':
    case 'disk-full':
    case 'continue':
    case 'transaction-replica':
    case 'move':
      throw new Error(`the first statement of a session cannot have the route ${route.kind}`);
    default:
      return route satisfies never;
  }
}

async function classify({ classifier, catalog }: DatabaseCaches, sql: string): Promise<ClientRequest> {
  const request = createRequest('query', 0);
  addSqlTextToRequest(request, classifier.classifyText(sql), true);
  const deadlineMs = performance.now() + CATALOG_TIMEOUT_MS;
  while (catalog.recordUse(describeRequest(request).unresolvedNames) && performance.now() < deadlineMs) {
    await catalog.waitForLoad(deadlineMs - performance.now());
    reclassifyRequest(request, classifier);
  }
  recordCatalogState(request, catalog.isStale);
  return request;
}

async function explainRead(
  { freshness, positions }: SessionContext,
  role: string,
  { route: preference }: RouterSettings,
  level: ConsistencyLevel,
): Promise<Omit<ExplainedRoute, 'parsed'>> {
  const barrier = freshness.createBarrier();
  const consistencyState = createSessionConsistencyState();
  const wait = new ReadWait(barrier);
  const placement = { role, isLong: false, avoidedReplicaId: null };
  const chooseServer = (nowMs = performance.now()): RouteDecision =>
    freshness.routeRead(
      { ...placement, preference, level, batchReplicaId: null, nowMs, waitedMs: freshness.countWaitMs(wait, nowMs) },
      barrier,
      consistencyState,
    );
  let choice = chooseServer();
  while (choice.kind === 'wait-probe' || choice.kind === 'wait-replay') {
    await freshness.waitToRetry(choice, wait, performance.now());
    choice = chooseServer();
  }
  const reason = routeReason(choice.reason);
  if (choice.kind === 'primary') return { destination: 'primary', servers: [choice.server.id], reason };
  if (choice.kind !== 'replica') return { destination: 'none', servers: [], reason };
  const usable = narrowView(positions.view, placement, preference, performance.now())
    .candidates.filter(candidate => candidate !== positions.view.primary)
    .map(({ server }) => server.id)
    .filter(id => freshness.canPipelineOn(id, level, barrier, consistencyState));
  return { destination: 'replica', servers: [...new Set([choice.replica.server.id, ...usable])], reason };
}
