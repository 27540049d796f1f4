// Zod schemas that validate the parameters of requests to the HTTP API.

import { MAX_APPLY_DELAY_MS } from '@understudy/core/cluster';
import * as z from 'zod';
import type { OperationRequest } from './facade.ts';

/** A member ID: a lowercase letter followed by up to 15 lowercase letters or digits. */
export const memberIdSchema: z.ZodString = z.string().regex(/^[a-z][a-z0-9]{0,15}$/, 'is not the name of a member');
export const majorSchema: z.ZodNumber = z.number().int().min(15).max(19);
export const applyDelayMsSchema: z.ZodNumber = z.number().int().min(0).max(MAX_APPLY_DELAY_MS);

export const PLANNABLE_OPERATIONS: readonly [OperationRequest['kind'], ...OperationRequest['kind'][]] = [
  'switchover',
  'failover',
  'add-replica',
  'remove-replica',
  'rebuild-replica',
  'pause',
  'resume',
  'restart',
  'upgrade',
  'major-upgrade',
  'confirm-upgrade',
  'rollback-upgrade',
  'move',
  'promote',
  'demote',
  'shutdown',
];

/** The query parameters of GET /plan, the dry run of an operation. */
export interface PlanQueryParameters {
  readonly kind: OperationRequest['kind'];
  /** The new primary for `switchover` and `failover`. Otherwise the member to remove, rebuild, restart or move. */
  readonly member?: string | undefined;
  readonly acceptDataLoss?: 'true' | 'false' | undefined;
  readonly ignoreArchive?: 'true' | 'false' | undefined;
  readonly all?: 'true' | 'false' | undefined;
  readonly allowDowngrade?: 'true' | 'false' | undefined;
  /** For `move`: the member that replaces `member`. */
  readonly to?: string | undefined;
  readonly applyDelayMs?: number | undefined;
  /** For `add-replica`: the member that the new replica streams from. */
  readonly follows?: string | undefined;
  /** For `promote`: promote even if the source cluster still accepts writes, which causes split brain. */
  readonly split?: 'true' | 'false' | undefined;
  /** For `major-upgrade`: the new version. */
  readonly major?: number | undefined;
  readonly standbyOf?: string | undefined;
}

export const planQuerySchema: z.ZodType<PlanQueryParameters> = z.strictObject({
  kind: z.enum(PLANNABLE_OPERATIONS),
  member: memberIdSchema.optional(),
  acceptDataLoss: z.enum(['true', 'false']).optional(),
  ignoreArchive: z.enum(['true', 'false']).optional(),
  all: z.enum(['true', 'false']).optional(),
  allowDowngrade: z.enum(['true', 'false']).optional(),
  to: memberIdSchema.optional(),
  applyDelayMs: z.coerce.number().pipe(applyDelayMsSchema).optional(),
  follows: memberIdSchema.optional(),
  split: z.enum(['true', 'false']).optional(),
  major: z.coerce.number().pipe(majorSchema).optional(),
  standbyOf: z.string().max(4096).optional(),
});

export const eventsQuerySchema: z.ZodType<{ after?: number | undefined; limit?: number | undefined }> = z.strictObject({
  after: z.coerce.number().int().min(0).optional(),
  limit: z.coerce.number().int().min(1).optional(),
});
