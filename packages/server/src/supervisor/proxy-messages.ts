// Validates what a proxy reports, because the members do not trust a proxy. Unknown keys are accepted,
// because a newer release may have added them.

import type { ReportedClient } from '@understudy/core/activity';
import type { Software, UnsavedEvent } from '@understudy/core/cluster';
import {
  type ClientGroup,
  type FullRouter,
  type Histogram,
  mapRouterCounters,
  type OutageReads,
  type PoolUsage,
  type ReadExample,
  type ReadRouteStats,
  type RouterLoad,
  type RouterTraffic,
  type TenantUsage,
} from '@understudy/core/routing';
import { objectOf } from '@understudy/core/schemas';
import type { ClientsResponse } from '@understudy/proxy/activity';
import * as z from 'zod';
import type { ProcessSettings, RouterStatus } from '../api/types.ts';
import { formatHostPort } from '../cluster-dir/ports.ts';
import type { RaisedAlarm } from '../status/status-inputs.ts';

const [count, text] = [z.number(), z.string()];
const counts = z.record(text, count);
const histogram = objectOf<Histogram>({ counts: z.array(count), sumMs: count });

const loadSchema = objectOf<RouterLoad>({
  workers: count,
  saturatedWorkers: count,
  maxUtilization: count,
  maxDelayMs: count,
  running: counts,
  waiting: counts,
  onPrimary: objectOf<RouterLoad['onPrimary']>({ reads: count, writes: count }),
});

const trafficSchema = objectOf<RouterTraffic>({
  // A router of an older release may lack a counter.
  ...mapRouterCounters(() => count.default(0)),
  lanes: count,
  retries: counts,
  sessions: objectOf<RouterTraffic['sessions']>({
    active: count,
    idle: count,
    inTransaction: count,
    pinned: count,
    pinnedBy: counts.optional(),
  }),
  pools: z.array(
    objectOf<PoolUsage>({
      member: text,
      role: z.enum(['primary', 'replica']),
      connections: count,
      idle: count,
      waiting: count,
    }),
  ),
  tenants: z.array(objectOf<TenantUsage>({ member: text, user: text, database: text, busy: count, waiting: count })),
  prepared: objectOf<RouterTraffic['prepared']>({ sent: count, reused: count }),
  answers: z.record(text, histogram),
  waits: z.record(text, histogram),
  holds: histogram,
  holdFailures: counts,
  unreadableCatalogs: count.optional(),
  unusableReplicas: z.record(text, text).optional(),
  stallingReplicas: z.array(text).optional(),
  exhaustedServers: z.array(text).optional(),
  unreachableServers: z.record(text, text).optional(),
  outageReads: objectOf<OutageReads>({
    state: z.enum(['fresh', 'stale', 'waiting']),
    reason: text.optional(),
  }).optional(),
  load: loadSchema.optional(),
  readRoutes: objectOf<ReadRouteStats>({
    total: counts,
    recent: counts,
    recentByMember: counts.optional(),
    recentStatements: counts.optional(),
    examples: z
      .record(text, objectOf<ReadExample>({ statement: text, detail: text, database: text, user: text }))
      .optional(),
  }),
});

const countersShape = { clients: count, reads: counts, writes: count, held: count };
const heartbeatSchema = z.object(countersShape);

export type RouterHeartbeat = Pick<RouterStatus, 'clients' | 'reads' | 'writes' | 'held'>;

/** Returns undefined if the heartbeat is not valid. */
export const parseRouterHeartbeat = (content: unknown): RouterHeartbeat | undefined =>
  heartbeatSchema.safeParse(content).data;

const statusSchema = objectOf<Omit<RouterStatus, 'pid'>>({
  ...countersShape,
  outages: z.array(text).optional(),
  expiringCertificate: text.optional(),
  full: objectOf<FullRouter>({
    maxClients: count,
    largest: objectOf<ClientGroup>({ role: text, application: text.optional(), host: text.optional(), clients: count }),
  }).optional(),
  traffic: trafficSchema.optional(),
});

const hostSchema = text.regex(/^[\w.:-]+$/);

/** The address becomes part of a URL, to which it must not add parameters. */
const addressSchema = z
  .object({ host: hostSchema, port: z.int() })
  .refine(({ host, port }) => URL.canParse(`postgres://${formatHostPort(host, port)}`));

const settingsSchema = z.object({
  role: z.literal('routers'),
  version: count,
  values: z.record(
    text,
    z.object({
      value: text.nullable(),
      source: text,
      configured: text.optional(),
      awaitsRestart: z.literal(true).optional(),
    }),
  ),
  named: z.record(text, text),
  problem: text.nullable(),
});

const memberSettingsSchema = settingsSchema.extend({ role: z.literal('members') });

/** Parses the settings that a member reports, which have the same form as a proxy's. Throws `ZodError`. */
export const parseMemberSettings = (content: unknown): ProcessSettings => memberSettingsSchema.parse(content);

const progressSchema = z.object({
  settings: settingsSchema.optional().catch(undefined),
  ownHost: hostSchema.optional().catch(undefined),
  drained: text.nullable().catch(null),
  software: z
    .object({ version: text, features: z.array(text) })
    .optional()
    .catch(undefined),
  etcdExposure: text.optional().catch(undefined),
  isStopping: z.boolean().optional().catch(undefined),
  secretsGeneration: count.catch(0),
});

const eventSchema = z.object({
  // The range of a `Date`.
  atMs: count.min(0).max(8.64e15),
  kind: text.regex(/^[\w-]+$/),
  member: text.nullable(),
  term: count.nullable(),
  message: text,
  inputs: z.record(text, z.union([text, count, z.boolean(), z.null()])),
});

export interface CheckedRouterReport {
  /** Null if the report has no valid one. */
  readonly address: { readonly host: string; readonly port: number } | null;
  readonly ownHost?: string | undefined;
  readonly drained: string | null;
  readonly etcdExposure?: string | undefined;
  readonly isStopping?: boolean | undefined;
  readonly status: RouterStatus;
  readonly software?: Software | undefined;
  readonly settings?: ProcessSettings | undefined;
  readonly secretsGeneration: number;
}

/** Never throws. Each valid part counts, and the status reports an invalid address or status as an outage. */
export function parseRouterReport(content: unknown): CheckedRouterReport {
  const fields: { status?: unknown } = typeof content === 'object' ? { ...content } : {};
  const address = addressSchema.safeParse(fields).data ?? null;
  const status =
    address && statusSchema.safeParse(fields.status).success
      ? (fields.status as RouterStatus)
      : { clients: 0, reads: {}, writes: 0, held: 0, pid: null, outages: ["The router's report is not valid."] };
  return { ...progressSchema.parse(fields), address, status };
}

const alarmsSchema = z.array(z.object({ code: text, member: text, details: eventSchema.shape.inputs }));

/** Parses the alarms that a member's supervisor has raised. Throws `ZodError`. */
export const parseAlarms = (content: unknown): readonly RaisedAlarm[] => alarmsSchema.parse(content);

/** Drops an `id`, which only the receiver's log assigns. Throws `ZodError`. */
export function parseRemoteEvent(content: unknown): UnsavedEvent {
  return eventSchema.parse(content) as UnsavedEvent;
}

const clientSchema = objectOf<ReportedClient>({
  id: text.regex(/^\d+$/),
  clientAddress: text,
  application: text,
  role: text,
  database: text,
  tls: z.boolean(),
  connectedMs: count,
  state: text,
  stateAgeMs: count,
  stateTag: text,
  // During a rolling upgrade, a proxy may not report it yet.
  transactionTag: text.default(''),
  transactionAgeMs: count.nullable(),
  waitEvent: text.nullable(),
  pins: z.array(text),
  lastRoute: text,
  hasOutlivedCancel: z.boolean().optional(),
  statement: text,
});

const clientsResponseSchema = objectOf<ClientsResponse>({
  proxy: text,
  instance: text,
  workerCount: z.int().min(1).max(1024),
  holders: z.array(z.tuple([text, text.nullable()])).optional(),
  clients: z.array(clientSchema).optional(),
  next: count.optional(),
  signalled: z.array(text).optional(),
}).nullable();

/** Throws if the response is not valid. */
export function parseClientsResponse(content: unknown): ClientsResponse | null {
  const { data } = clientsResponseSchema.safeParse(content);
  if (data === undefined) throw new Error('its answer is not valid');
  return data;
}
