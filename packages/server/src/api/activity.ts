// The HTTP routes for running statements. The list needs the token too, because it reveals what an application does.

import { type ClientFilter, MAX_NAME_BYTES } from '@understudy/core/cluster';
import type { Hono } from 'hono';
import * as z from 'zod';
import type { ClusterFacade } from './facade.ts';
import { createOperationGuards, readBody, timeoutMsSchema } from './operations.ts';
import type { ActivityAction } from './types.ts';

const nameSchema = z.string().min(1).max(MAX_NAME_BYTES).optional();

export const stopActivitySchema: z.ZodType<
  ClientFilter & { readonly action: ActivityAction; readonly id?: string | undefined }
> = z
  .strictObject({
    action: z.enum(['cancel', 'terminate']),
    id: z.string().max(200).optional(),
    role: nameSchema,
    database: nameSchema,
    timeoutMs: timeoutMsSchema,
  })
  .refine(
    ({ action, id, role, database }) =>
      (role ?? database) === undefined ? id !== undefined : id === undefined && action === 'terminate',
    'give either an ID or, to terminate, a role or database',
  );

export const describeClientFilter = ({ role, database }: ClientFilter): string =>
  [role && `role ${role}`, database && `database ${database}`].filter(Boolean).join(' in ');

export function addActivityRoutes(app: Hono, facade: ClusterFacade): void {
  const guards = createOperationGuards(facade);
  app.get('/activity', ...guards, async c => c.json(await facade.activity.list()));
  app.post('/activity', ...guards, async c => {
    const { action, id, role, database } = await readBody(stopActivitySchema, c);
    return c.json(
      await (id === undefined
        ? facade.activity.terminateClients({ role, database })
        : facade.activity.stop(action, id)),
    );
  });
}
