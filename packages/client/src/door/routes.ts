// Counts routed statements and publishes them on the `understudy:route` diagnostics channel.

import { channel } from 'node:diagnostics_channel';
import { performance } from 'node:perf_hooks';
import { routeReason } from '@understudy/core/routing';
import type { LastRoute } from '@understudy/router/session/router-state';
import type { ClientUnit } from '@understudy/router/units/client-unit';
import type { RouteCounts, RouteInfo } from '../route.ts';
import type { ClientRouter } from './client-router.ts';

/** Publishes a {@link RouteInfo} for every routed statement. Subscribe with `diagnostics_channel.subscribe('understudy:route', …)`. */
const routes: ReturnType<typeof channel> = channel('understudy:route');

/** Counts the route, publishes it on the diagnostics channel and returns it. Returns null if the server has left the topology in the meantime. */
export function routeInfo(unit: ClientUnit, { member, because }: LastRoute, router: ClientRouter, text: string): RouteInfo | null {
  const topology = router.current?.context.watch.topology;
  const primary = topology === undefined || topology.primary.kind === 'absent' ? null : topology.primary.server;
  const role = primary?.id === member ? 'primary' : 'replica';
  const server = role === 'primary' ? primary : topology?.replicas.find(({ id }) => id === member);
  const reason = routeReason(because);
  router.reasons.set(reason, (router.reasons.get(reason) ?? 0) + 1);
  if (!server) return null;
  const { host, port } = server;
  const waitedMs = unit.beganAtMs === 0 ? 0 : performance.now() - unit.beganAtMs;
  const info: RouteInfo = { role, server: member, host, port, reason, because, waitedMs, attempt: unit.attempts, text };
  if (routes.hasSubscribers) routes.publish(info);
  return info;
}

export function routeCounts({ stats, reasons }: ClientRouter): RouteCounts {
  return {
    reads: Object.fromEntries(stats.reads),
    shared: stats.laneReads,
    writes: stats.writes,
    reasons: Object.fromEntries(reasons),
    retries: Object.fromEntries(stats.retries),
  };
}
