// Counts routed statements and publishes them on the `understudy:route` diagnostics channel.

import { channel } from 'node:diagnostics_channel';
import { performance } from 'node:perf_hooks';
import { describeRouteReason } from '@understudy/core/routing';
import type { ClientRequest, LastRoute } from '@understudy/router';
import type { RouteCounts, RouteInfo } from '../route.ts';
import type { SharedRouter } from './shared-router.ts';

/**
 * Publishes a {@link RouteInfo} for every routed statement. Subscribe with
 * `diagnostics_channel.subscribe('understudy:route', …)`.
 */
const routeChannel: ReturnType<typeof channel> = channel('understudy:route');

/**
 * Counts a statement's routing reason, then builds its `RouteInfo`, publishes that on the diagnostics channel and
 * returns it. If the server that ran the statement is no longer in the topology, publishes nothing and returns null.
 */
export function countAndPublishRoute(
  request: ClientRequest,
  { member, reason }: LastRoute,
  router: SharedRouter,
  text: string,
): RouteInfo | null {
  const topology = router.startedRouter?.context.topologyTracker.topology;
  const primary = topology === undefined || topology.primary.kind === 'absent' ? null : topology.primary.server;
  const role = primary?.id === member ? 'primary' : 'replica';
  const server = role === 'primary' ? primary : topology?.replicas.find(({ id }) => id === member);
  router.countsByReason.set(reason.code, (router.countsByReason.get(reason.code) ?? 0) + 1);
  if (!server) return null;
  const { host, port } = server;
  const waitedMs = request.progress.readWait?.getTotalMs(performance.now()) ?? 0;
  const info: RouteInfo = {
    role,
    server: member,
    host,
    port,
    reason: reason.code,
    because: describeRouteReason(reason),
    waitedMs,
    attempt: request.progress.attempts,
    text,
  };
  if (routeChannel.hasSubscribers) routeChannel.publish(info);
  return info;
}

export function getRouteCounts({ stats, countsByReason }: SharedRouter): RouteCounts {
  return {
    reads: Object.fromEntries(stats.reads),
    shared: stats.totals.laneReads,
    sharedReads: stats.totals.sharedReads,
    writes: stats.writes,
    reasons: Object.fromEntries(countsByReason),
    retries: Object.fromEntries(stats.retries),
  };
}
