// The HTTP routes for the list of clients. The list needs the token too, because it reveals what an application does.

import type { ClientFilter, StopRequest } from '@understudy/core/activity';
import { MAX_NAME_BYTES } from '@understudy/core/cluster';
import type { Hono } from 'hono';
import * as z from 'zod';
import type { ClusterFacade } from './facade.ts';
import { createOperationGuards, readBody, timeoutMsSchema, validateRequest } from './operations.ts';

const MAX_IDS = 1000;
const name = z.string().min(1).max(MAX_NAME_BYTES).optional();
const names = {
  application: z.string().max(200).optional(),
  address: z.string().min(1).max(200).optional(),
  role: name,
  database: name,
};
const tag = z.string().max(100);
const flag = z.literal(true).optional();
const queryFlag = z
  .literal('true')
  .transform(() => true as const)
  .optional();
const queryCount = z
  .string()
  .regex(/^\d{1,15}$/)
  .transform(Number)
  .optional();

const listQuerySchema: z.ZodType<ClientFilter & { readonly limit?: number | undefined }> = z.strictObject({
  ...names,
  idleForMs: queryCount,
  inTransaction: queryFlag,
  pinned: queryFlag,
  routed: queryFlag,
  blocking: queryFlag,
  limit: queryCount,
});

const filterShape = {
  ids: z.array(z.string().max(300)).min(1).max(MAX_IDS).optional(),
  ...names,
  idleForMs: z.int().min(0).optional(),
  inTransaction: flag,
  pinned: flag,
  routed: flag,
  blocking: flag,
};

export const stopActivitySchema: z.ZodType<StopRequest & { readonly timeoutMs?: number | undefined }> = z
  .strictObject({
    action: z.enum(['cancel', 'terminate']),
    ...filterShape,
    listedAs: z.strictObject({ state: tag, stateTag: tag, transactionTag: tag }).optional(),
    dryRun: z.boolean().optional(),
    timeoutMs: timeoutMsSchema,
  })
  .refine(
    request => Object.keys(filterShape).some(key => key in request),
    'choose the clients by ID, application, address, role, database or state',
  )
  .refine(({ listedAs, ids }) => listedAs === undefined || ids?.length === 1, 'listedAs needs exactly one ID');

export const reconnectSchema: z.ZodType<{
  readonly database?: string | undefined;
  readonly timeoutMs?: number | undefined;
}> = z.strictObject({ database: name, timeoutMs: timeoutMsSchema });

export function addActivityRoutes(app: Hono, facade: Pick<ClusterFacade, 'token' | 'activity'>): void {
  const guards = createOperationGuards(facade);
  app.get('/activity', ...guards, async c => {
    const { limit, ...filter } = validateRequest(listQuerySchema, c.req.query());
    return c.json(await facade.activity.list(filter, limit));
  });
  app.post('/activity', ...guards, async c => {
    const { timeoutMs: _, ...request } = await readBody(stopActivitySchema, c);
    return c.json(await facade.activity.stop(request));
  });
  app.post('/reconnect', ...guards, async c => {
    const { database } = await readBody(reconnectSchema, c);
    return c.json({ ...(await facade.activity.reconnect(database)), member: null, term: null });
  });
}
