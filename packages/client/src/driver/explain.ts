// Implements `Pool.explain`: computes the route of a statement without running it.

import { describeRouteReason } from '@understudy/core/routing';
import { explainRoute } from '@understudy/router';
import type { Explanation } from '../route.ts';
import type { SharedRouter } from './shared-router.ts';

/** Returns where `text` would be routed now, and why, for a new session with default settings. */
export async function explainStatement(sharedRouter: SharedRouter, text: string): Promise<Explanation> {
  const { context } = await sharedRouter.start();
  const { consistency, maxLagMs } = sharedRouter.config;
  const { database, identity, defaults } = sharedRouter.user;
  const session = {
    caches: context.databases.get(database, identity),
    user: identity.user,
    routerSettings: { route: 'auto', consistency, continuity: 'on', maxLagMs },
    defaults,
  } as const;
  const { destination, servers, reason, parsed } = await explainRoute(context, session, text, 'autocommit');
  return {
    role: destination === 'none' ? 'wait' : destination,
    server: servers[0] ?? null,
    statement: describeRouteReason(parsed.reason),
    because: describeRouteReason(reason),
  };
}
