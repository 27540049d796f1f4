// The HTTP routes for running statements. The list needs the token too, because it reveals what an application does.

import type { Hono } from 'hono';
import * as z from 'zod';
import type { ClusterFacade } from './facade.ts';
import { createOperationGuards, readJsonBody, timeoutMsSchema, validateRequest } from './operations.ts';
import type { ActivityAction } from './types.ts';

export const stopActivitySchema: z.ZodType<{ readonly action: ActivityAction; readonly id: string }> = z.strictObject({
  action: z.enum(['cancel', 'terminate']),
  id: z.string().max(200),
  timeoutMs: timeoutMsSchema,
});

export function addActivityRoutes(app: Hono, facade: ClusterFacade): void {
  const guards = createOperationGuards(facade);
  app.get('/activity', ...guards, async c => c.json(await facade.activity.list()));
  app.post('/activity', ...guards, async c => {
    const { action, id } = validateRequest(stopActivitySchema, await readJsonBody(c));
    return c.json(await facade.activity.stop(action, id));
  });
}
