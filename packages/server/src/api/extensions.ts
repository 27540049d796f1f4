// The HTTP routes for extensions. Statistics need the token, because they reveal what an application does.

import type { Hono } from 'hono';
import * as z from 'zod';
import type { AddExtensionRequest, ClusterFacade } from './facade.ts';
import { createOperationGuards, DEFAULT_TIMEOUT_MS, readBody, timeoutMsSchema, validateRequest } from './operations.ts';

export const addExtensionSchema: z.ZodType<AddExtensionRequest & { readonly timeoutMs?: number | undefined }> =
  z.strictObject({
    name: z.string().regex(/^[A-Za-z][\w-]{0,62}$/, 'is not the name of an extension'),
    database: z.string().min(1).max(63).default('postgres'),
    dryRun: z.boolean().default(false),
    timeoutMs: timeoutMsSchema,
  });

const statisticsQuerySchema = z.object({
  order: z.enum(['totalMs', 'calls', 'meanMs']).default('totalMs'),
  limit: z.coerce.number().int().min(1).max(5000).default(20),
  role: z.string().min(1).max(63).optional(),
  database: z.string().min(1).max(63).optional(),
});

const indexesQuerySchema = z.object({ database: z.string().min(1).max(63).optional() });

export function addExtensionRoutes(app: Hono, facade: ClusterFacade): void {
  const guards = createOperationGuards(facade);
  app.post('/extensions', ...guards, async c => {
    const { timeoutMs = DEFAULT_TIMEOUT_MS.long, ...request } = await readBody(addExtensionSchema, c);
    return c.json(await facade.extensions.add(request, timeoutMs));
  });
  app.get('/statement-statistics', ...guards, async c => {
    return c.json(await facade.extensions.statementStatistics(validateRequest(statisticsQuerySchema, c.req.query())));
  });
  app.get('/index-statistics', ...guards, async c => {
    const { database } = validateRequest(indexesQuerySchema, c.req.query());
    return c.json(await facade.extensions.indexStatistics(database));
  });
}
