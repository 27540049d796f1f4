// The HTTP route for faults and snapshots, which `understudy test` and `pg-understudy/testing` use.

import type { Hono } from 'hono';
import * as z from 'zod';
import type { ClusterFacade, TestAction } from './facade.ts';
import { createOperationGuards, readBody, resolveMemberId, timeoutMsSchema } from './operations.ts';
import { applyDelayMsSchema, memberIdSchema } from './request-schemas.ts';

const DEFAULT_TIMEOUT_MS = 120_000;
const timeoutMs = timeoutMsSchema;
const member = memberIdSchema.optional();
/** The prefix keeps these actions from dropping any other database. */
const database = z.string().regex(/^understudy_test_\w{1,47}$/);

export const testActionSchema: z.ZodType<TestAction & { readonly timeoutMs?: number | undefined }> =
  z.discriminatedUnion('kind', [
    z.strictObject({
      kind: z.literal('lag'),
      delayMs: applyDelayMsSchema,
      member,
      database: database.optional(),
      timeoutMs,
    }),
    z.strictObject({ kind: z.literal('switchover'), member, timeoutMs }),
    z.strictObject({
      kind: z.literal('reset'),
      database: database.optional(),
      orEmpty: z.boolean().optional(),
      timeoutMs,
    }),
    z.strictObject({ kind: z.literal('drop-database'), database, timeoutMs }),
    z.strictObject({ kind: z.enum(['kill-primary', 'snapshot']), timeoutMs }),
  ]);

export function addTestingRoutes(app: Hono, facade: ClusterFacade): void {
  app.post('/test', ...createOperationGuards(facade), async c => {
    const action = await readBody(testActionSchema, c);
    if ('member' in action) resolveMemberId(facade, action.member);
    return c.json(await facade.testing.perform(action, action.timeoutMs ?? DEFAULT_TIMEOUT_MS));
  });
}
