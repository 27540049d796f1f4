// The HTTP route of `understudy apply`.

import type { Hono } from 'hono';
import * as z from 'zod';
import type { ApplyRequest, ClusterFacade } from './facade.ts';
import { createOperationGuards, DEFAULT_TIMEOUT_MS, readBody, timeoutMsSchema } from './operations.ts';

/** Enough for the largest file, and a long password for each of its roles. */
const BODY_LIMIT_BYTES = 8 * 1024 ** 2;

export const applySchema: z.ZodType<ApplyRequest & { readonly timeoutMs?: number | undefined }> = z.strictObject({
  text: z.string().describe('The file, in YAML or JSON.'),
  name: z.string().max(1000).default('the file').describe("The file's name, for messages."),
  passwords: z
    .array(z.strictObject({ role: z.string(), password: z.string().optional(), failure: z.string().optional() }))
    .default([])
    .describe('The password of each role that names one, or why the caller could not read it.'),
  dryRun: z.boolean().default(false),
  timeoutMs: timeoutMsSchema,
});

export function addDeclarationRoutes(app: Hono, facade: ClusterFacade): void {
  app.post('/apply', ...createOperationGuards(facade, BODY_LIMIT_BYTES), async c => {
    const { timeoutMs = DEFAULT_TIMEOUT_MS.long, ...request } = await readBody(applySchema, c);
    return c.json(await facade.declarations.apply(request, timeoutMs));
  });
}
