// The zod schema of the cluster state. The schema validates the data read from the store, and tolerates additions by
// newer Understudy versions.
//
// The fields are documented in `cluster/state.ts`. In short:
// - `term` numbers the elections.
// - `rule` is the record of a term: its primary, timeline and synchronous standbys (`cohort`).
// - `intent` is a pending operator request, such as a switchover.

import * as z from 'zod';
import { removeArchiveLogin } from '../cluster/archive-address.ts';
import { UPGRADE_STEPS } from '../cluster/major-upgrade.ts';
import { MAX_APPLY_DELAY_MS } from '../cluster/member.ts';
import { SLOT_FILE_PATH } from '../cluster/replication-slot.ts';
import type { CommitQuorum } from '../cluster/rule.ts';
import { MAX_SOURCE_HOSTS } from '../cluster/standby.ts';
import {
  type ClusterState,
  type ElectionTrigger,
  MAX_TERM_RECORDS,
  type PendingOperatorRequest,
} from '../cluster/state.ts';

const term = z.number().int().positive();
const lsnText = z.string().regex(/^[0-9A-F]{1,8}\/[0-9A-F]{1,8}$/);
const walPosition = z.looseObject({
  timeline: term,
  lsn: lsnText,
  history: z.array(z.looseObject({ timeline: term, endLsn: lsnText, nextId: z.string().optional() })),
});
const memberId = z.string().regex(/^[a-z][a-z0-9]{0,15}$/);

const KNOWN_OPERATOR_REQUEST_KINDS: ReadonlySet<string> = new Set([
  'switchover',
  'failover',
  'restart',
] satisfies readonly PendingOperatorRequest['kind'][]);

const commitQuorumShape = { term, primary: memberId, cohort: z.array(memberId), acks: z.number().int().nonnegative() };

/**
 * Checks that the synchronous standbys (`cohort`) exclude the primary, and that there are at least `acks` of them. With
 * fewer standbys, no commit could be acknowledged and any set of voters could elect a primary.
 */
const isValidCommitQuorum = ({ primary, cohort, acks }: CommitQuorum): boolean =>
  !cohort.includes(primary) && acks <= cohort.length;
const INVALID_RULE_MESSAGE = 'the synchronous standbys include the primary, or are fewer than must acknowledge';

/**
 * Accepts any string as an election trigger, because a newer version may have added values. This is safe because an
 * unknown trigger is only displayed.
 */
const trigger = z
  .string()
  .min(1)
  .transform(text => text as ElectionTrigger);

/** An operator request of an unknown kind is preserved, so that a member running a newer version can carry it out. */
const unknownOperatorRequest = z
  .looseObject({ kind: z.string(), id: z.string(), fromTerm: term, atMs: z.number() })
  .refine(({ kind }) => !KNOWN_OPERATOR_REQUEST_KINDS.has(kind), 'an order of a known kind with wrong contents')
  .transform(intent => intent as unknown as PendingOperatorRequest);

const tlsFile = z.string().nullable();
const standby = z.looseObject({
  source: z.looseObject({
    hosts: z
      .array(z.looseObject({ host: z.string().min(1), port: z.number().int().min(1).max(65_535) }))
      .min(1)
      .max(MAX_SOURCE_HOSTS),
    user: z.string().nullable(),
    tls: z
      .looseObject({
        mode: z.enum(['disable', 'require', 'verify-ca', 'verify-full']),
        rootCert: tlsFile,
        cert: tlsFile,
        key: tlsFile,
      })
      .nullable(),
  }),
  sinceMs: z.number(),
  demotion: z.looseObject({ ownWal: walPosition, forkLsn: lsnText.nullable(), isLossAccepted: z.boolean() }).optional(),
  sourceConfiguration: z
    .looseObject({
      accessRules: z.string().nullable().optional(),
      accessProblem: z.string().optional(),
      settings: z.record(z.string(), z.string()),
      resultSettings: z.record(z.string(), z.string()),
      isPartial: z.boolean(),
      primaryAddress: z.string().optional(),
    })
    .optional(),
  unfollowedServer: z.string().optional(),
});

/**
 * During a rolling upgrade, the state may have been written by a newer version. Unknown keys are therefore preserved
 * and written back with every change. docs/internals/formats.md has the rule for changing the state.
 */
const schema = z.looseObject({
  schema: z.literal(1),
  name: z.string().min(1).max(63),
  systemId: z.string().regex(/^\d+$/).nullable(),
  creation: z.looseObject({ initdb: z.boolean(), members: z.number().int().positive() }).optional(),
  proposal: z
    .looseObject({
      term,
      by: memberId,
      trigger,
      atMs: z.number(),
      noticedMs: z.number(),
      cause: z.string().optional(),
      shutdownCheckpoint: z.looseObject({ timeline: term, lsn: lsnText }).optional(),
    })
    .nullable(),
  standby: standby.nullable().optional(),
  rule: z
    .looseObject({
      ...commitQuorumShape,
      timeline: term,
      established: z.boolean(),
      protectionGap: z.looseObject({ settings: z.string(), endLsn: z.string().optional() }).optional(),
      // The widest scope stands in for that of a newer version.
      sequenceAdvance: z.looseObject({ term, scope: z.enum(['all', 'copied']).catch('all') }).optional(),
      promotion: z.looseObject({ term, timeline: term, lsn: lsnText, standbys: z.array(memberId) }).optional(),
      before: z.array(z.looseObject(commitQuorumShape).refine(isValidCommitQuorum, INVALID_RULE_MESSAGE)),
    })
    .refine(isValidCommitQuorum, INVALID_RULE_MESSAGE)
    .nullable(),
  members: z
    .record(
      memberId,
      z.looseObject({
        id: memberId,
        host: z.string(),
        port: z.number().int().min(1).max(65_535),
        priority: z.number().int().min(0).max(1000),
        nofailover: z.boolean(),
        nosync: z.boolean(),
        applyDelayMs: z.number().int().min(0).max(MAX_APPLY_DELAY_MS).default(0),
        follows: memberId.nullable().default(null),
        zone: z.string().nullable(),
        readWeight: z.number().min(0).max(1000),
        lifecycle: z.enum(['member', 'leaving']),
        withoutReads: z.enum(['warming', 'stopping']).optional(),
        isScaledAway: z.boolean().optional(),
        software: z.looseObject({ version: z.string(), features: z.array(z.string()) }).optional(),
        simulatedLag: z
          .looseObject({ term: z.number().int(), delayMs: z.number().int().min(1).max(MAX_APPLY_DELAY_MS) })
          .optional(),
      }),
    )
    .refine(
      members => Object.entries(members).every(([id, member]) => member.id === id),
      'a member stands under the name of another',
    ),
  intent: z
    .union([
      z.looseObject({
        kind: z.literal('switchover'),
        id: z.string(),
        to: memberId.nullable(),
        keepsUnloggedData: z.boolean().optional(),
        fromTerm: term,
        atMs: z.number(),
      }),
      z.looseObject({
        kind: z.literal('failover'),
        id: z.string(),
        to: memberId.nullable(),
        acceptDataLoss: z.boolean(),
        fromTerm: term,
        atMs: z.number(),
      }),
      z.looseObject({
        kind: z.literal('restart'),
        id: z.string(),
        member: memberId,
        startedAtMs: z.number(),
        fromTerm: term,
        atMs: z.number(),
      }),
      unknownOperatorRequest,
    ])
    .nullable(),
  restarting: z.record(memberId, z.number()).optional(),
  slotHandover: z
    .looseObject({
      from: memberId,
      timeline: term,
      checkpointLsn: lsnText,
      slots: z.array(z.looseObject({ name: z.string(), restartLsn: lsnText, confirmedLsn: lsnText })),
      files: z.record(z.string().regex(SLOT_FILE_PATH), z.string()),
    })
    .optional(),
  crashRestart: z.looseObject({ timeline: term, checkpointLsn: lsnText }).optional(),
  settings: z
    .looseObject({
      version: z.number().int(),
      values: z.record(z.string(), z.string()),
      adopted: z.record(z.string(), z.string()).optional(),
    })
    .optional(),
  proxies: z.array(z.string()).optional(),
  requiredFeatures: z.array(z.string()).optional(),
  upgrade: z
    .looseObject({
      step: z.enum(UPGRADE_STEPS),
      sequence: z.number().int(),
      done: z.array(memberId),
      declined: z.array(memberId).optional(),
      rollbackCheck: z
        .looseObject({
          sequence: z.number().int(),
          answered: z.array(memberId),
          withOldData: z.array(memberId),
          problem: z.string().optional(),
        })
        .optional(),
      from: z.number().int(),
      to: z.number().int(),
      provider: z.enum(['auto', 'system', 'conda']).optional(),
      binDir: z.string().optional(),
      isDryRun: z.boolean().optional(),
      fromTerm: term,
      sourceSystemId: z.string().optional(),
      oldSystemId: z.string(),
      newSystemId: z.string().optional(),
      fallbacks: z.array(memberId),
      warnings: z.array(z.string()),
      failure: z.looseObject({ step: z.enum(UPGRADE_STEPS), why: z.string() }).optional(),
    })
    .optional(),
  collations: z
    .looseObject({
      libc: z.string().optional(),
      icu: z.string().optional(),
      rebuilt: z.looseObject({ timeline: term, lsn: lsnText }).optional(),
    })
    .optional(),
  paused: z.looseObject({ atMs: z.number() }).nullable(),
  durability: z.looseObject({
    mode: z.enum(['quorum', 'async']),
    acks: z.number().int().positive(),
    whenAlone: z.enum(['continue', 'block']),
    isWhenAloneAuto: z.boolean().optional(),
    acksFrom: z.enum(['any-zone', 'other-zones']).default('any-zone'),
    maxLossBytes: z.number().nonnegative(),
  }),
  postgres: z
    .looseObject({ version: z.number().int().positive(), values: z.record(z.string(), z.string().nullable()) })
    .optional(),
  access: z
    .looseObject({
      version: z.number().int().positive(),
      text: z.string().nullable(),
      textBeforeFile: z.string().nullable().optional(),
    })
    .optional(),
  declaredAccess: z.looseObject({ applied: z.array(z.string()), started: z.record(z.string(), z.string()) }).optional(),
  applicationVerifier: z.string().optional(),
  archive: z
    .looseObject({
      id: z.string().min(1),
      to: z.string().min(1).overwrite(removeArchiveLogin).nullable(),
      keyFile: z.string().min(1).optional(),
      begun: z.literal(true).optional(),
      systemSinceMs: z.number().optional(),
    })
    .optional(),
  id: z.string().optional(),
  recoveredFromTerm: term.optional(),
  promotedFrom: z
    .looseObject({ wal: walPosition, lastTimeline: term, mayLackCommits: z.boolean().optional() })
    .optional(),
  restoredTimeline: z.number().int().positive().optional(),
  secretsGeneration: z.number().int().nonnegative().optional(),
  history: z
    .array(
      z.looseObject({
        term,
        primary: memberId,
        timeline: term,
        trigger,
        reason: z.string(),
        cause: z.string().optional(),
        isLossless: z.boolean().optional(),
        detectMs: z.number().nullable(),
        raisedAtMs: z.number(),
        electedAtMs: z.number(),
        promotedAtMs: z.number().nullable(),
        establishedAtMs: z.number().nullable(),
        lostBytes: z.number(),
      }),
    )
    .max(MAX_TERM_RECORDS),
});

/**
 * Validates a cluster state that was read from outside this program.
 *
 * @throws ZodError if the value is not a valid state.
 */
export function parseClusterState(value: unknown): ClusterState {
  return schema.parse(value);
}
