// The HTTP routes for the cluster's access rules. Reading them needs the token too.

import type { Hono } from 'hono';
import * as z from 'zod';
import type { ClusterFacade } from './facade.ts';
import { createOperationGuards, DEFAULT_TIMEOUT_MS, readBody, timeoutMsSchema } from './operations.ts';

interface AccessChangeBody {
  readonly rules: string | null;
  readonly dryRun?: boolean | undefined;
  readonly timeoutMs?: number | undefined;
}

export const accessChangeSchema: z.ZodType<AccessChangeBody> = z.strictObject({
  rules: z.string().nullable().describe('All rules, in the syntax of pg_hba.conf. Null removes them.'),
  dryRun: z.boolean().optional(),
  timeoutMs: timeoutMsSchema,
});

export function addAccessRoutes(app: Hono, facade: ClusterFacade): void {
  const guards = createOperationGuards(facade);
  app.get('/access', ...guards, c => c.json({ rules: facade.access.read() }));
  app.post('/access', ...guards, async c => {
    const { rules, dryRun, timeoutMs } = await readBody(accessChangeSchema, c);
    return c.json(await facade.access.replace(rules, dryRun ?? false, timeoutMs ?? DEFAULT_TIMEOUT_MS.normal));
  });
}
