// The HTTP routes that change the cluster. One table defines both the routes and their OpenAPI entries.

import { isMemberId, type MemberId, UnderstudyError } from '@understudy/core/cluster';
import type { RestartRequest } from '@understudy/core/failover';
import type { Context, Hono, MiddlewareHandler } from 'hono';
import { bodyLimit } from 'hono/body-limit';
import * as z from 'zod';
import type { ClusterFacade, OperationRequest } from './facade.ts';
import { applyDelayMsSchema, majorSchema, memberIdSchema } from './request-schemas.ts';
import { rejectCrossSiteRequests, requireToken } from './security.ts';

/** Request bodies hold only a name and a few numbers. */
const BODY_LIMIT_BYTES = 16 * 1024;

/**
 * How long to wait for an operation if the request sets no timeout. The long timeout is for operations that copy all
 * data or act on every server in turn.
 */
export const DEFAULT_TIMEOUT_MS = { normal: 30_000, long: 600_000 } as const;

const LONG_OPERATIONS: ReadonlySet<OperationRequest['kind']> = new Set(['add-replica', 'restart', 'upgrade', 'move']);

/**
 * Defines one operation: its route, its OpenAPI summary, the schema of its body, and the conversion to an
 * `OperationRequest`.
 */
export interface ApiOperation {
  readonly method: 'post' | 'delete';
  readonly path: string;
  readonly summary: string;
  readonly bodySchema: z.ZodType;
  /** Validates the body and builds the request. Throws `bad-request` or `unknown-member`. */
  readonly parse: (
    body: unknown,
    facade: ClusterFacade,
    id: string,
  ) => { readonly request: OperationRequest; readonly timeoutMs: number };
}

/**
 * The largest timeout that a request may set. After the timeout the API returns `timed-out`, and the operation
 * continues.
 */
const MAX_TIMEOUT_MS = 7 * 86_400_000;
export const timeoutMsSchema: z.ZodOptional<z.ZodNumber> = z.number().int().min(1).max(MAX_TIMEOUT_MS).optional();
const timeoutMs = timeoutMsSchema;
const timeoutOnlyBody = z.strictObject({ timeoutMs });
const optionalBoolean = z.boolean().optional();

/**
 * Converts a validated body into a request. `resolveMember` checks that a name is an existing member, and returns null
 * if no name was given. `id` is the route's `:id` parameter.
 */
type RequestBuilder<T> = (
  body: T,
  resolveMember: (id: string | null | undefined) => MemberId | null,
  id: string,
) => OperationRequest;

function defineOperation<T extends { readonly timeoutMs?: number | undefined }>(
  route: string,
  summary: string,
  bodySchema: z.ZodType<T>,
  buildRequest: RequestBuilder<T>,
): ApiOperation {
  const [method, path] = route.split(' ') as [ApiOperation['method'], string];
  return {
    method,
    path,
    summary,
    bodySchema,
    parse: (value, facade, id) => {
      const parsed = validateRequest(bodySchema, value);
      const request = buildRequest(parsed, name => resolveMemberId(facade, name), id);
      return {
        request,
        timeoutMs:
          parsed.timeoutMs ?? (LONG_OPERATIONS.has(request.kind) ? DEFAULT_TIMEOUT_MS.long : DEFAULT_TIMEOUT_MS.normal),
      };
    },
  };
}

/** Defines an operation that has no parameters besides the timeout. */
function defineSimpleOperation(
  kind: 'confirm-upgrade' | 'rollback-upgrade' | 'pause' | 'resume' | 'shutdown',
  summary: string,
): ApiOperation {
  return defineOperation(`post /${kind}`, summary, timeoutOnlyBody, () => ({ kind }));
}

export const API_OPERATIONS: readonly ApiOperation[] = [
  defineOperation(
    'post /switchover',
    'Make another member the primary, as planned.',
    z.strictObject({ to: memberIdSchema.nullish(), acceptDataLoss: optionalBoolean, timeoutMs }),
    ({ to, acceptDataLoss }, resolveMember) => ({ kind: 'switchover', to: resolveMember(to), acceptDataLoss }),
  ),
  defineOperation(
    'post /promote',
    'Make a standby cluster take writes.',
    z.strictObject({
      acceptDataLoss: optionalBoolean,
      ignoreArchive: optionalBoolean,
      split: optionalBoolean,
      timeoutMs,
    }),
    ({ acceptDataLoss = false, ignoreArchive, split = false }) => ({
      kind: 'promote',
      acceptDataLoss,
      ignoreArchive,
      split,
    }),
  ),
  defineOperation(
    'post /demote',
    'Make the cluster the standby of another one.',
    z.strictObject({ standbyOf: z.string().min(1).max(4096), acceptDataLoss: optionalBoolean, timeoutMs }),
    ({ standbyOf, acceptDataLoss }) => ({ kind: 'demote', standbyOf, acceptDataLoss }),
  ),
  defineOperation(
    'post /failover',
    'Promote a replica now.',
    z.strictObject({
      to: memberIdSchema.nullish(),
      acceptDataLoss: optionalBoolean,
      ignoreArchive: optionalBoolean,
      timeoutMs,
    }),
    ({ to, acceptDataLoss = false, ignoreArchive }, resolveMember) => ({
      kind: 'failover',
      to: resolveMember(to),
      acceptDataLoss,
      ignoreArchive,
    }),
  ),
  defineOperation(
    'post /replicas',
    'Add a replica.',
    z.strictObject({ applyDelayMs: applyDelayMsSchema.optional(), follows: memberIdSchema.nullish(), timeoutMs }),
    ({ applyDelayMs: delayMs, follows }, resolveMember) => ({
      kind: 'add-replica',
      applyDelayMs: delayMs,
      follows: resolveMember(follows),
    }),
  ),
  defineOperation(
    'delete /replicas/:id',
    'Remove a replica and its data.',
    timeoutOnlyBody,
    (_, resolveMember, id) => ({
      kind: 'remove-replica',
      id: resolveMember(id)!,
    }),
  ),
  defineOperation(
    'post /rebuild',
    "Replace the data of a replica on this machine with a new copy of the primary's.",
    z.strictObject({ member: memberIdSchema, timeoutMs }),
    ({ member }, resolveMember) => ({ kind: 'rebuild-replica', id: resolveMember(member)! }),
  ),
  defineOperation(
    'post /restart',
    'Restart the servers with settings that wait for it, all, or one; one after the other.',
    z.strictObject({ member: memberIdSchema.nullish(), all: optionalBoolean, timeoutMs }),
    ({ member: id, all = false }, resolveMember) => buildRestartRequest(resolveMember(id), all),
  ),
  defineOperation(
    'post /move',
    'Have a member on another machine take the place of one.',
    z.strictObject({ from: memberIdSchema, to: memberIdSchema, timeoutMs }),
    ({ from, to }) => ({ kind: 'move', from, to }),
  ),
  defineOperation(
    'post /upgrade',
    'Restart the servers that run another minor version than is installed.',
    z.strictObject({ allowDowngrade: optionalBoolean, timeoutMs }),
    ({ allowDowngrade }) => ({ kind: 'upgrade', allowDowngrade }),
  ),
  defineOperation(
    'post /major-upgrade',
    'Begin an upgrade to a new major version. The status shows its progress.',
    z.strictObject({
      to: majorSchema,
      provider: z.enum(['auto', 'system', 'conda']).optional(),
      binDir: z.string().startsWith('/').max(1024).optional(),
      isDryRun: optionalBoolean,
      timeoutMs,
    }),
    ({ to, provider, binDir, isDryRun }) => ({ kind: 'major-upgrade', to, provider, binDir, isDryRun }),
  ),
  defineSimpleOperation('confirm-upgrade', 'Begin to delete the data from before a major upgrade.'),
  defineSimpleOperation('rollback-upgrade', 'Begin to go back to the data from before a major upgrade.'),
  defineSimpleOperation('pause', 'Take no automatic action.'),
  defineSimpleOperation('resume', 'Take automatic actions again.'),
  defineSimpleOperation('shutdown', 'Stop the cluster cleanly.'),
];

/** Returns the middleware that rejects cross-site requests, requires the token, and limits the body. */
export function createOperationGuards(
  facade: Pick<ClusterFacade, 'token'>,
  maxBodyBytes: number = BODY_LIMIT_BYTES,
): readonly [MiddlewareHandler, MiddlewareHandler, MiddlewareHandler] {
  return [
    rejectCrossSiteRequests(),
    requireToken(facade),
    bodyLimit({ maxSize: maxBodyBytes, onError: () => throwBodyTooLarge(maxBodyBytes) }),
  ];
}

/** Registers the routes that change the cluster. */
export function addOperationRoutes(app: Hono, facade: ClusterFacade): void {
  const guards = createOperationGuards(facade);
  for (const { method, path, parse } of API_OPERATIONS) {
    app[method](path, ...guards, async c => {
      const { request, timeoutMs: waitMs } = parse(await readJsonBody(c), facade, c.req.param('id') ?? '');
      return c.json(await facade.perform(request, waitMs), request.kind === 'add-replica' ? 201 : 200);
    });
  }
  app.post('/notify/test', ...guards, async c => {
    await facade.sendTestNotification();
    return c.json({ message: 'The receiver has accepted the test message.', member: null, term: null });
  });
}

/**
 * Builds a restart request for the member `id`, for all members, or (by default) for the members on which a changed
 * setting needs a restart. Throws `bad-request` if both `id` and `all` are given.
 */
export function buildRestartRequest(id: MemberId | null, all: boolean): RestartRequest {
  if (id !== null && all) throw new UnderstudyError('bad-request', { why: 'name a member, or say all' });
  return { kind: 'restart', which: id !== null ? { kind: 'member', id } : { kind: all ? 'all' : 'pending' } };
}

function throwBodyTooLarge(maxBytes: number): never {
  throw new UnderstudyError('bad-request', { why: `the body is larger than ${maxBytes} bytes` });
}

/** Reads and validates the request's JSON body. Throws `bad-request`. */
export async function readBody<T>(schema: z.ZodType<T>, c: Context): Promise<T> {
  return validateRequest(schema, await readJsonBody(c));
}

/** Parses the request's body as JSON. An empty body counts as an empty object. Throws `bad-request`. */
async function readJsonBody(c: Context): Promise<unknown> {
  const text = await c.req.text();
  try {
    return text.trim() === '' ? {} : JSON.parse(text);
  } catch {
    throw new UnderstudyError('bad-request', { why: 'the body is not JSON' });
  }
}

/** Validates a request's body or query against a schema. Throws `bad-request` with the first issue. */
export function validateRequest<T>(schema: z.ZodType<T>, value: unknown): T {
  const result = schema.safeParse(value);
  if (result.success) return result.data;
  const issue = result.error.issues[0]!;
  throw new UnderstudyError('bad-request', { why: `${issue.path.join('.') || 'it'}: ${issue.message}` });
}

/** Returns the ID if it names a member, or null if none was given. Throws `unknown-member` otherwise. */
export function resolveMemberId(facade: ClusterFacade, id: string | null | undefined): MemberId | null {
  if (id === null || id === undefined) return null;
  const members = facade.status().members.map(member => member.id);
  if (!isMemberId(id) || !members.includes(id))
    throw new UnderstudyError('unknown-member', { id, members: members.join(', ') });
  return id;
}
