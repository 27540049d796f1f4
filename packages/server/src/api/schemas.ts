// Schemas for the responses of the HTTP API. Only the OpenAPI document needs them, so they are loaded on demand. The
// fields are documented on the corresponding TypeScript types in `types.ts`.

import {
  ELECTION_TRIGGERS,
  ERROR_CATALOG,
  type ErrorCode,
  EVENT_KINDS,
  type EventKind,
  FAILOVER_PHASES,
} from '@understudy/core/cluster';
import * as z from 'zod';
import { applyDelayMsSchema, memberIdSchema } from './request-schemas.ts';
import type * as types from './types.ts';

const lsn = z.string().regex(/^[0-9A-F]{1,8}\/[0-9A-F]{1,8}$/);
const count = z.number().int().min(0);
const port = z.number().int().min(1).max(65_535);
const milliseconds = z.number().min(0);
const details = z.record(z.string(), z.union([z.string(), z.number()]));

const stageLag = z.strictObject({ bytes: count, ms: milliseconds }).nullable();

const counts = z.record(z.string(), count);
const histogram = z.strictObject({ counts: z.array(count), sumMs: milliseconds });
const traffic = z.strictObject({
  laneReads: count,
  lanes: count,
  sharedReads: count.optional(),
  retries: counts,
  refusedLogins: count,
  cancels: count,
  sessions: z.strictObject({ active: count, idle: count, inTransaction: count, pinned: count }),
  pools: z.array(
    z.strictObject({
      member: memberIdSchema,
      role: z.enum(['primary', 'replica']),
      connections: count,
      idle: count,
      waiting: count,
    }),
  ),
  prepared: z.strictObject({ sent: count, reused: count }),
  answers: z.record(memberIdSchema, histogram),
  waits: z.record(z.string(), histogram),
  holds: histogram,
  holdFailures: counts,
  unreadableCatalogs: count.optional(),
  readRoutes: z.strictObject({ total: counts, recent: counts }).optional(),
});

const reads = z.strictObject({
  periodMs: milliseconds,
  onReplicas: count,
  onPrimary: count,
  inWriteTransactions: count,
  replicaShare: z.number().min(0).max(1).nullable(),
  reasons: z.array(
    z.strictObject({
      code: z.string(),
      reads: count,
      description: z.string(),
      advice: z.string(),
      example: z
        .strictObject({ statement: z.string(), detail: z.string(), database: z.string(), user: z.string() })
        .optional(),
    }),
  ),
  warning: z.string().optional(),
});

const member = z.strictObject({
  id: memberIdSchema,
  role: z.enum(['primary', 'replica', 'none']),
  state: z.enum(['running', 'starting', 'cloning', 'rewinding', 'stopped', 'unreachable', 'failed', 'unknown']),
  host: z.string(),
  port,
  zone: z.string().optional(),
  postmasterPid: count.nullable(),
  timeline: count.nullable(),
  receiveLsn: lsn.nullable(),
  replayLsn: lsn.nullable(),
  lagBytes: count.nullable(),
  lagMs: milliseconds.nullable(),
  lagStages: z.strictObject({ sent: stageLag, written: stageLag, flushed: stageLag, replayed: stageLag }).optional(),
  replayPaused: z.literal(true).optional(),
  version: z.string().optional(),
  installedVersion: z.string().optional(),
  pendingRestart: z.array(z.string()).optional(),
  applyDelayMs: applyDelayMsSchema.optional(),
  simulatedLagMs: applyDelayMsSchema.optional(),
  cascade: z.strictObject({ upstream: memberIdSchema, from: memberIdSchema.nullable() }).optional(),
  standbyLeader: z.literal(true).optional(),
  inCohort: z.boolean(),
  copied: z.strictObject({ bytes: count, totalBytes: count.nullable() }).optional(),
  replaying: z.string().optional(),
  detail: z.string().nullable(),
  failure: z.string().optional(),
  agentPid: count.nullable(),
});

export const statusResponseSchema: z.ZodType<types.StatusDocument> = z.strictObject({
  schema: z.literal(1),
  cluster: z.string(),
  verdict: z.enum(['healthy', 'degraded', 'no-primary']),
  ready: z.boolean(),
  summary: z.string(),
  term: count,
  primary: memberIdSchema.nullable(),
  primarySince: z
    .strictObject({
      kind: z.enum(['setup', 'failover', 'switchover', 'promotion']),
      from: memberIdSchema.nullable(),
      to: memberIdSchema,
      atMs: z.number(),
      cause: z.string().nullable(),
      isLossless: z.boolean(),
      restartedAtMs: z.number().nullable(),
    })
    .optional(),
  paused: z.boolean(),
  durability: z.strictObject({
    mode: z.enum(['quorum', 'async']),
    acks: count,
    cohort: z.array(memberIdSchema),
    protected: z.boolean(),
    blocked: z.literal(true).optional(),
  }),
  settingsWarning: z.string().optional(),
  unconfirmedUpgrade: z.strictObject({ to: count.nullable(), directory: z.string() }).optional(),
  endpoints: z.strictObject({ router: z.string(), http: z.string() }),
  members: z.array(member),
  router: z.strictObject({
    clients: count,
    reads: z.record(memberIdSchema, count),
    writes: count,
    held: count,
    pid: count.nullable(),
    outages: z.array(z.string()).optional(),
    traffic: traffic.optional(),
  }),
  reads: reads.optional(),
  standby: z
    .strictObject({
      source: z.string(),
      leader: memberIdSchema.nullable(),
      streamsFrom: z.string().nullable(),
      streamsFromRole: z.enum(['primary', 'replica']).nullable(),
      lagBytes: count.nullable(),
      lagMs: milliseconds.nullable(),
      sourceSeenMs: milliseconds.nullable(),
      lastCommitAtMs: z.number().nullable(),
    })
    .optional(),
  archive: z
    .strictObject({
      to: z.string(),
      state: z.enum(['starting', 'archiving', 'failing']),
      why: z.string().nullable(),
      alarm: z.enum(['archive-failing', 'archive-refused', 'archive-unrestorable']).optional(),
      oldestAtMs: z.number().nullable(),
      newestAtMs: z.number().nullable(),
      newestLsn: lsn.nullable(),
      behindBytes: count.nullable(),
      backups: count,
      lastBackupAtMs: z.number().nullable(),
      provenAtMs: z.number().nullable(),
    })
    .optional(),
  logicalSlots: z
    .array(
      z.strictObject({
        name: z.string(),
        survivesSwitchover: z.boolean(),
        survivesFailover: z.boolean(),
        lostInSwitchoverTo: z.array(memberIdSchema),
        lostInFailoverTo: z.array(memberIdSchema),
        failoverProblem: z.string().nullable(),
      }),
    )
    .optional(),
  alarms: z.array(z.strictObject({ member: memberIdSchema, code: z.string(), message: z.string() })),
  supervisorPid: count,
  dataDirectory: z.string(),
});

const event = z.strictObject({
  id: count,
  atMs: z.number(),
  kind: z.enum(Object.keys(EVENT_KINDS) as EventKind[]),
  member: memberIdSchema.nullable(),
  term: count.nullable(),
  message: z.string(),
  inputs: z.record(z.string(), z.union([z.string(), z.number(), z.boolean(), z.null()])),
});

export const eventsResponseSchema: z.ZodType<types.EventsResponse> = z.strictObject({ events: z.array(event) });

export const termHistoryResponseSchema: z.ZodType<types.TermHistoryResponse> = z.strictObject({
  terms: z.array(
    z.strictObject({
      term: count,
      primary: memberIdSchema,
      timeline: count,
      trigger: z.enum(ELECTION_TRIGGERS),
      reason: z.string(),
      cause: z.string().optional(),
      isLossless: z.boolean().optional(),
      detectMs: z.number().nullable(),
      raisedAtMs: z.number(),
      electedAtMs: z.number(),
      promotedAtMs: z.number().nullable(),
      establishedAtMs: z.number().nullable(),
      lostBytes: count,
      timing: z.strictObject({
        startedAtMs: z.number(),
        phases: z.array(z.strictObject({ name: z.enum(FAILOVER_PHASES), ms: count })),
        totalMs: count.nullable(),
      }),
    }),
  ),
});

const sampledLag = z.strictObject({ bytes: count.nullable(), ms: milliseconds.nullable() });

export const statusSamplesResponseSchema: z.ZodType<types.StatusSamplesResponse> = z.strictObject({
  samples: z.array(
    z.strictObject({
      atMs: z.number(),
      primary: memberIdSchema.nullable(),
      routerPid: count.nullable(),
      writes: count,
      reads: z.record(memberIdSchema, count),
      sharedReads: count.optional(),
      lag: z.record(memberIdSchema, sampledLag),
    }),
  ),
});

const routableServer = z.strictObject({
  id: memberIdSchema,
  host: z.string(),
  port: count,
  timeline: count,
  weight: z.number(),
  zone: z.string().nullable(),
  applyDelayMs: applyDelayMsSchema.optional(),
});
export const topologyResponseSchema: z.ZodType<types.TopologyResponse> = z.strictObject({
  version: z.string(),
  topology: z.strictObject({
    term: count,
    isFull: z.literal(true).optional(),
    isFormerLost: z.literal(true).optional(),
    startedAtMs: count.optional(),
    xidBoundary: z.string().optional(),
    firstOpenXid: z.string().optional(),
    switchoverXidCount: count.optional(),
    crashRestart: z.strictObject({ timeline: count, checkpointLsn: z.string() }).optional(),
    restart: z.strictObject({ before: count, xidBoundary: z.string() }).optional(),
    restartsOn: count.optional(),
    primary: z.discriminatedUnion('kind', [
      z.strictObject({ kind: z.literal('open'), server: routableServer }),
      z.strictObject({ kind: z.literal('unconfirmed'), server: routableServer }),
      z.strictObject({ kind: z.literal('draining'), server: routableServer, drainUntilMs: z.number() }),
      z.strictObject({
        kind: z.literal('absent'),
        reason: z.string(),
        next: routableServer.optional(),
        elsewhere: z.string().optional(),
      }),
    ]),
    replicas: z.array(routableServer),
    history: z.array(z.strictObject({ timeline: count, endLsn: z.string() })),
  }),
});
export const connectionUrlResponseSchema: z.ZodType<types.ConnectionUrlResponse> = z.strictObject({ url: z.string() });

export const settingsResponseSchema: z.ZodType<types.SettingsResponse> = z.strictObject({
  cluster: z.record(z.string(), z.string()),
  members: z.array(
    z.strictObject({
      id: z.string(),
      settings: z
        .array(
          z.strictObject({
            name: z.string(),
            value: z.string(),
            source: z.string(),
            isPendingRestart: z.boolean(),
            affectsResults: z.boolean(),
            isReadOnly: z.boolean(),
          }),
        )
        .nullable(),
    }),
  ),
});

export const statementStatisticsResponseSchema: z.ZodType<types.StatementStatisticsResponse> = z.strictObject({
  statements: z.array(
    z.strictObject({
      query: z.string(),
      database: z.string(),
      role: z.string(),
      calls: z.number(),
      totalMs: z.number(),
      meanMs: z.number(),
      rows: z.number(),
      callsByMember: z.record(z.string(), z.number()),
    }),
  ),
  missingMembers: z.array(z.string()),
});

const errorBody = z.strictObject({
  code: z.enum(Object.keys(ERROR_CATALOG) as ErrorCode[]),
  message: z.string(),
  action: z.string(),
  details,
});

export const errorResponseSchema: z.ZodType<types.ErrorResponse> = z.strictObject({ error: errorBody });

export const operationPlanResponseSchema: z.ZodType<types.OperationPlanResponse> = z.strictObject({
  allowed: z.boolean(),
  member: memberIdSchema.nullable(),
  steps: z.array(z.string()),
  refusal: errorBody.nullable(),
  losses: z.array(z.string()).optional(),
});

export const healthResponseSchema: z.ZodType<types.HealthResponse> = z.strictObject({
  member: memberIdSchema.nullable(),
  role: member.shape.role.nullable(),
  state: member.shape.state.nullable(),
  timeline: count.nullable(),
  lagBytes: count.nullable(),
  message: z.string(),
});

export const operationResultSchema: z.ZodType<{ message: string; member: string | null; term: number | null }> =
  z.strictObject({
    message: z.string(),
    member: memberIdSchema.nullable(),
    term: count.nullable(),
  });

export const resourceUsageResponseSchema: z.ZodType<types.ResourceUsageResponse> = z.strictObject({
  warnings: z.array(
    z.strictObject({
      code: z.enum([
        'disk-fills',
        'sessions-near-limit',
        'long-transaction',
        'sessions-blocked',
        'transaction-ids',
        'slot-holds-wal',
        'certificate-ends',
        'etcd-node-down',
        'etcd-fills',
        'backup-old',
        'replicas-unused',
        'settings-not-applied',
        'upgrade-unconfirmed',
      ]),
      member: memberIdSchema.nullable(),
      message: z.string(),
    }),
  ),
  disk: z.strictObject({ freeBytes: count, sizeBytes: count }).nullable(),
  members: z.array(
    z.strictObject({
      id: memberIdSchema,
      databaseBytes: count,
      walBytes: count,
      sessions: count,
      sessionsLimit: count,
      blocked: count,
      longestTransactionMs: z.number().min(0),
      transactionIdAge: count,
    }),
  ),
  certificates: z.array(z.strictObject({ file: z.string(), endsAtMs: z.number() })),
  etcd: z.array(
    z.strictObject({ name: z.string(), role: z.enum(['leader', 'follower', 'none']), databaseBytes: count.nullable() }),
  ),
});

const chapter = z.strictObject({
  id: z.string(),
  title: z.string(),
  idea: z.string(),
  doing: z.string(),
  state: z.enum(['ready', 'running', 'done', 'failed']),
  findings: z.array(z.strictObject({ label: z.string(), value: z.string() })),
  conclusion: z.string().nullable(),
  failure: errorBody.nullable(),
  question: z.string(),
  choices: z.array(z.string()),
  right: count,
  answer: z.string(),
});

export const tourChapterSchema: z.ZodType<types.TourChapter> = chapter;

export const tourResponseSchema: z.ZodType<types.TourStatus> = z.strictObject({
  state: z.enum(['off', 'starting', 'on', 'stopping']),
  workload: z
    .strictObject({
      readsPerSecond: z.number().min(0),
      writesPerSecond: z.number().min(0),
      reads: count,
      writes: count,
      failed: count,
      lastFailure: z.string().nullable(),
    })
    .nullable(),
  chapters: z.array(chapter),
});
