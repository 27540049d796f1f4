// The HTTP routes of the guided tour.

import type { Hono } from 'hono';
import type { ClusterFacade } from './facade.ts';
import { rejectCrossSiteRequests, requireToken } from './security.ts';

/**
 * Registers the tour's routes. Reading the tour's state needs no token. All other routes require the token, like any
 * operation.
 */
export function addTourRoutes(app: Hono, facade: ClusterFacade): void {
  const guards = [rejectCrossSiteRequests(), requireToken(facade)] as const;
  app.get('/tour', c => c.json(facade.tour.status()));
  app.post('/tour', ...guards, async c => c.json(await facade.tour.start()));
  app.delete('/tour', ...guards, async c => c.json(await facade.tour.stop()));
  app.post('/tour/chapters/:id', ...guards, async c => c.json(await facade.tour.play(c.req.param('id'))));
}
