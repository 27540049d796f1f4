// Implements `Pool.explain`: computes the route of a statement without running it.

import { performance } from 'node:perf_hooks';
import {
  createSessionConsistencyState,
  describeRouteReason,
  getStandbyClusterSource,
  type RouteDecision,
  routeReason,
} from '@understudy/core/routing';
import {
  addSqlTextToRequest,
  createRequest,
  decideRoute,
  getDestinationReason,
  IDLE_ROUTE_CONTEXT,
  SessionSettings,
  SessionState,
  SettingValueMap,
} from '@understudy/router';
import type { Explanation } from '../route.ts';
import type { SharedRouter } from './shared-router.ts';

/** Returns where `text` would be routed now, and why, for a new session with default settings. */
export async function explainRoute(sharedRouter: SharedRouter, text: string): Promise<Explanation> {
  const { databases, freshness, topologyTracker } = (await sharedRouter.start()).context;
  const { topology } = topologyTracker;
  const { consistency, maxLagMs } = sharedRouter.config;
  const { database, identity } = sharedRouter.user;
  const request = createRequest('query', 0);
  addSqlTextToRequest(request, databases.get(database, identity).classifier.classifyText(text), true);
  const session = new SessionState(
    { route: 'auto', consistency, continuity: 'on', maxLagMs },
    new SessionSettings(SettingValueMap.EMPTY, identity.user),
  );
  const clusterMode = getStandbyClusterSource(topology) === null ? 'read-write' : 'standby';
  const route = decideRoute(request, session, { ...IDLE_ROUTE_CONTEXT, clusterMode });
  const statement = describeRouteReason(getDestinationReason(request));
  if (route.kind !== 'read') {
    if (topology.primary.kind !== 'open')
      return { role: 'wait', server: null, statement, because: describeRouteReason(routeReason('primary-absent')) };
    return {
      role: 'primary',
      server: topology.primary.server.id,
      statement,
      because: describeRouteReason(routeReason('write')),
    };
  }
  const { level } = route;
  const [barrier, consistencyState, startedAtMs] = [
    freshness.createBarrier(),
    createSessionConsistencyState(),
    performance.now(),
  ];
  const chooseServer = (): RouteDecision =>
    freshness.routeRead(
      { preference: 'auto', level, batchReplicaId: null, waitedMs: performance.now() - startedAtMs },
      barrier,
      consistencyState,
    );
  let choice = chooseServer();
  while (choice.kind === 'wait-probe' || choice.kind === 'wait-replay') {
    await freshness.waitToRetry(choice);
    choice = chooseServer();
  }
  const because = describeRouteReason(routeReason(choice.reason));
  if (choice.kind === 'replica') return { role: 'replica', server: choice.replica.server.id, statement, because };
  if (choice.kind === 'primary') return { role: 'primary', server: choice.server.id, statement, because };
  return { role: 'wait', server: null, statement, because };
}
