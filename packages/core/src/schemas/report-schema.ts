// The schema of a member's report, whose fields are documented in `cluster/state.ts`. A newer version may add fields,
// alarm codes and operations. A new field must be optional, because older versions do not send it.

import * as z from 'zod';
import type { HandedOverSlot, LogicalSlotFiles, ReplicationSlot } from '../cluster/replication-slot.ts';
import type { ServerReport, WalReceiver, WalSender } from '../cluster/server-report.ts';
import type {
  SourceClusterReport,
  SourceServerFault,
  SourceServerIdentity,
  SourceServerStatus,
} from '../cluster/standby.ts';
import type { CollationLibrary, MemberOperation, MemberReport, ServerProblem } from '../cluster/state.ts';
import type { TimelineEnd, WalPosition } from '../cluster/timeline.ts';
import { objectOf } from './fields.ts';

type Server<Kind> = Extract<ServerReport, { kind: Kind }>;
type Field<Name extends keyof MemberReport> = NonNullable<MemberReport[Name]>;

const [count, text, lsn, flag] = [z.number(), z.string(), z.bigint(), z.boolean()];
const texts = z.array(text);
const mark = z.literal(true).optional();
const xid = text.regex(/^\d+$/);
const role = z.enum(['primary', 'replica']);
/** The age of something that has never happened is infinite, and JSON writes that as null. */
const ageMs = count.nullable().transform(ms => ms ?? Number.POSITIVE_INFINITY);
/** A mistyped limit or a list of ports in a configuration file is NaN, which JSON also writes as null. */
const configuredNumber = count.nullable().transform(value => value ?? Number.NaN);
/** Accepts the values of newer versions too. This is only for a field whose readers handle an unknown value safely. */
const openEnum = <T extends string>() => z.custom<T>(value => typeof value === 'string');

const address = { host: text, port: count };
const history = z.array(objectOf<TimelineEnd>({ timeline: count, endLsn: lsn, nextId: text.optional() }));
const position = { timeline: count, lsn, history };
const fault = { forMs: ageMs, elapsedMs: ageMs.optional(), was: role };

const sender = objectOf<WalSender>({
  applicationName: text,
  state: text,
  sentLsn: lsn.nullable(),
  writeLsn: lsn.nullable(),
  flushLsn: lsn.nullable(),
  replayLsn: lsn.nullable(),
  syncPriority: count,
});

const slot = objectOf<ReplicationSlot>({
  name: text,
  kind: z.enum(['physical', 'logical']),
  active: flag,
  temporary: flag,
  isLost: flag,
  restartLsn: lsn.nullable(),
  confirmedLsn: lsn.nullable(),
  xmin: count.nullable(),
  catalogXmin: count.nullable(),
  failover: flag,
  synced: flag,
});

const servers: { readonly [Kind in ServerReport['kind']]: z.ZodType<Server<Kind>> } = {
  replica: objectOf<Server<'replica'>>({
    kind: z.literal('replica'),
    timeline: count,
    history,
    receiveLsn: lsn.nullable(),
    replayLsn: lsn.nullable(),
    walEnd: objectOf<WalPosition>(position).nullable(),
    endsWithFragment: mark,
    receiver: objectOf<WalReceiver>({ applicationName: text, streaming: flag, lastMessageAgeMs: ageMs }).nullable(),
    replayPaused: flag,
    lacks: texts.optional(),
    followsAs: text.nullable(),
    followsAt: z.looseObject({ host: text, port: configuredNumber }).nullish(),
    replayedCommitAtMs: count.nullish(),
    syncedSlots: texts.optional(),
  }),
  primary: objectOf<Server<'primary'>>({
    kind: z.literal('primary'),
    timeline: count,
    history,
    insertLsn: lsn,
    flushLsn: lsn,
    senders: z.array(sender),
    synchronousNames: text,
    synchronousNamesInForce: flag,
    logicalSlots: z.array(slot).optional(),
    otherSlots: texts.optional(),
  }),
  absent: objectOf<Server<'absent'>>({ kind: z.literal('absent') }),
  stopped: objectOf<Server<'stopped'>>({
    kind: z.literal('stopped'),
    cleanShutdown: flag,
    timeline: count,
    checkpointLsn: lsn,
    crashed: flag,
    suspectSettings: texts.optional(),
    logicalSlotFiles: objectOf<LogicalSlotFiles>({
      slots: z.array(objectOf<HandedOverSlot>({ name: text, restartLsn: text, confirmedLsn: text })),
      files: z.record(text, text),
    }).optional(),
  }),
  starting: objectOf<Server<'starting'>>({
    kind: z.literal('starting'),
    closed: z.looseObject({ followsAs: text.nullable() }).optional(),
    replaying: text.optional(),
  }),
  unresponsive: objectOf<Server<'unresponsive'>>({
    kind: z.literal('unresponsive'),
    ...fault,
    refusal: z.looseObject({ why: text, isSinceStart: z.boolean() }).optional(),
  }),
  failing: objectOf<Server<'failing'>>({
    kind: z.literal('failing'),
    ...fault,
    fault: openEnum<Server<'failing'>['fault']>(),
  }),
};

const operation = z.union([
  objectOf<Extract<MemberOperation, { kind: 'cloning' }>>({
    kind: z.literal('cloning'),
    receivedLsn: lsn.optional(),
    bytesDone: count,
    bytesTotal: count.nullable(),
    elapsedMs: count.optional(),
  }),
  // Any operation, known or not, keeps the member from voting.
  z.looseObject({
    kind: openEnum<Exclude<MemberOperation['kind'], 'cloning'>>().refine((kind: string) => kind !== 'cloning'),
  }),
]);

const source = objectOf<SourceClusterReport>({
  servers: z.array(objectOf<SourceServerStatus>({ ...address, ...position, role })),
  faults: z.array(
    objectOf<SourceServerFault>({
      ...address,
      code: openEnum<SourceServerFault['code']>(),
      why: text,
      hasAnswered: mark,
      identity: objectOf<SourceServerIdentity>({ role, systemId: text, major: count }).optional(),
    }),
  ),
  ageMs: count.nullable(),
  newest: z.looseObject({ ...position, ageMs }).nullable(),
  primarySeenMs: count.nullable(),
  endsWithShutdown: flag.nullable(),
});

const schema = objectOf<MemberReport>({
  id: text,
  sequence: count,
  promisedTerm: count,
  systemId: text.nullable(),
  server: z.union(Object.values(servers)),
  operation: operation.nullable(),
  noProgressMs: ageMs.optional(),
  isOverloaded: mark,
  waitingProcesses: count.optional(),
  postmasterPid: count.nullable(),
  serverVersion: count.nullable(),
  startedAtMs: count.nullish(),
  installedVersion: count.nullish(),
  collations: objectOf<Field<'collations'>>({ libc: text.optional(), icu: text.optional() }).nullish(),
  usedLibraries: z.array(openEnum<CollationLibrary>()).optional(),
  neededLibraries: texts.optional(),
  missingLibraries: texts.optional(),
  pendingRestart: texts.optional(),
  settingsVersion: count.optional(),
  settingsStoredUntilMs: count.optional(),
  untriedSettings: texts.optional(),
  rolledBack: objectOf<Field<'rolledBack'>>({ names: texts, cause: text }).optional(),
  accessVersion: count.optional(),
  hbaDigest: text.optional(),
  resultSettings: z.record(text, text).optional(),
  unsafeSettings: texts.optional(),
  unsafeCommitDefaults: text.optional(),
  lacksFeedback: mark,
  limits: objectOf<Field<'limits'>>({
    running: z.record(text, count),
    configured: z.record(text, configuredNumber),
  }).nullish(),
  openLsn: lsn.nullish(),
  xidBoundary: xid.nullish(),
  firstOpenXid: xid.nullish(),
  agentXids: objectOf<Field<'agentXids'>>({
    ranges: z.array(z.tuple([xid, xid])),
    incompleteFrom: xid.optional(),
  }).optional(),
  sequenceAdvance: objectOf<Field<'sequenceAdvance'>>({ term: count, readyDatabases: texts }).optional(),
  restart: objectOf<Field<'restart'>>({ before: count, xidBoundary: xid }).nullish(),
  openTerm: count.nullable(),
  source: source.nullish(),
  oldestWalLsn: lsn.optional(),
  alarms: texts,
  alarmDetails: z.record(text, z.record(text, z.union([text, count, flag, z.null()]).catch(null))).optional(),
  failure: text.optional(),
  findings: z.array(objectOf<ServerProblem>({ code: text, words: text })).optional(),
  isDamaged: mark,
  wrongCopy: text.optional(),
  isPaused: mark,
  diskFullForMs: ageMs.optional(),
  diskFailure: text.optional(),
  diskVerifiedAgoMs: ageMs.optional(),
  primaryCommitHangs: flag.optional(),
  replayBlocker: objectOf<Field<'replayBlocker'>>({
    pid: count,
    isCertain: flag,
    role: text,
    ageMs,
    statement: text.optional(),
  }).optional(),
  cancelledReaders: objectOf<Field<'cancelledReaders'>>({ pids: z.array(count), reason: text }).optional(),
  awaitedReplayLsn: lsn.optional(),
  sight: objectOf<Field<'sight'>>({
    silentMs: ageMs,
    reached: texts,
    refused: texts,
    lost: texts,
  }).nullish(),
  unansweredMs: ageMs.optional(),
  idleExtensionMs: count.optional(),
  isUnreadable: mark,
});

/** Validates a report as `parseJsonWithLsns` returns it. Throws `ZodError`. */
export function parseMemberReport(value: unknown): MemberReport {
  return schema.parse(value);
}
