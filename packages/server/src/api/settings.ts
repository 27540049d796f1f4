// The HTTP routes for the cluster's settings. Reading needs the token too, because a value may be a secret.

import type { SettingChanges } from '@understudy/core/cluster';
import type { Hono } from 'hono';
import * as z from 'zod';
import type { ClusterFacade } from './facade.ts';
import { createOperationGuards, DEFAULT_TIMEOUT_MS, readBody, timeoutMsSchema } from './operations.ts';

interface SettingsChangeBody {
  readonly changes: SettingChanges;
  readonly dryRun?: boolean | undefined;
  readonly timeoutMs?: number | undefined;
}

export const settingsChangeSchema: z.ZodType<SettingsChangeBody> = z.strictObject({
  changes: z
    .record(z.string(), z.string().nullable())
    .refine(changes => Object.keys(changes).length > 0, 'names no setting')
    .describe('Values by name. Null resets a setting.'),
  dryRun: z.boolean().optional(),
  timeoutMs: timeoutMsSchema,
});

export function addSettingsRoutes(app: Hono, facade: ClusterFacade): void {
  const guards = createOperationGuards(facade);
  app.get('/settings', ...guards, async c => c.json(await facade.settings.read()));
  app.post('/settings', ...guards, async c => {
    const body = await readBody(settingsChangeSchema, c);
    const changes = Object.fromEntries(
      Object.entries(body.changes).map(([name, value]) => [name.toLowerCase(), value]),
    );
    return c.json(
      await facade.settings.change(changes, body.dryRun ?? false, body.timeoutMs ?? DEFAULT_TIMEOUT_MS.normal),
    );
  });
}
