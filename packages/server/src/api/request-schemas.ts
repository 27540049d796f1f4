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
