// The stored form of an import's record. The record consists of internal types, and this file stops compiling if one of
// them changes. Such a change is a change of a stored format: see docs/internals/formats.md.

import type { CheckResult, DatabaseContents, ServerContents, WriteAccess } from '@understudy/core/import';
import { objectOf } from '@understudy/core/schemas';
import type { Endpoint } from '@understudy/postgres/client';
import type {
  ImportProgress,
  ImportResult,
  LogicalImportProgress,
  PhysicalImportProgress,
  ServerInspection,
  SourceSubscription,
} from '@understudy/postgres/external';
import * as z from 'zod';
import type { ImportedRulesState } from './import-access-rules.ts';
import type { ImportPlan, ImportSource } from './import-checks.ts';
import type { SourceKnowledge } from './import-inspector.ts';

export interface ImportRecord {
  /** The ID of the member that holds the copy. */
  readonly member: string;
  /** The major version of the copy. */
  readonly major: number;
  readonly server: Omit<ImportSource, 'endpoint'>;
  readonly tls: NonNullable<Endpoint['tls']> | null;
  readonly plan: ImportPlan;
  readonly knowledge: SourceKnowledge;
  /** Absent in the record of a release whose imports brought no access rules. */
  readonly rules?: ImportedRulesState | undefined;
  /** A regular expression for the names of the copy's slots. */
  readonly pattern: string;
  readonly access: WriteAccess;
  readonly subscriptions: readonly SourceSubscription[];
  /** The subscriptions that a cutover may have disabled on the source. */
  readonly disabled: readonly SourceSubscription[];
  readonly progress: ImportProgress;
  /** Set when the cutover is decided: the time of its last marker, if it has one (Unix milliseconds). */
  readonly decidedAtMs: number | null;
  /** Set once the member's data directory is complete. A cluster may be using that directory. */
  readonly result: ImportResult | null;
}

type ValueOf<T> = T extends ReadonlyMap<string, infer Value> ? Value : never;
type Subscription = ValueOf<LogicalImportProgress['subscriptions']>;
type FollowedTable = ValueOf<Subscription['tables']['followed']>;

const [text, number, flag] = [z.string(), z.number(), z.boolean()];
const texts = z.array(text);
const textSet = z.set(text);
const definitions = z.map(text, texts);
const collation = { provider: z.enum(['libc', 'icu']), locale: text };
const dictionary = { name: text, template: text, options: text };

const database = objectOf<DatabaseContents>({
  name: text,
  connectionError: text.nullable(),
  libcLocales: texts,
  collations: z.array(
    z.looseObject({
      ...collation,
      recordedVersion: text.nullable(),
      actualVersion: text.nullable(),
      dependents: texts,
    }),
  ),
  extensions: texts,
  libraries: z.array(z.looseObject({ path: text, belongsToExtension: flag })),
  dictionaries: z.array(z.looseObject(dictionary)),
  lz4Objects: texts,
  unsearchedTables: texts,
  automaticColumnOptions: texts,
});

const source = objectOf<ServerContents>({
  isSuperuser: flag,
  hasLz4: flag.optional(),
  settings: z.record(text, z.looseObject({ value: text, source: z.enum(['default', 'configured', 'hidden']) })),
  scopedSettings: z.array(z.looseObject({ name: text, value: text })),
  databases: z.array(database),
  md5Roles: texts,
  logicalSlots: texts,
  walLocation: text.nullable(),
});

const installation = objectOf<ServerInspection['installation']>({
  hasLz4: flag,
  missingExtensions: texts,
  unknownColumnOptions: texts,
  missingLibraries: texts,
  missingLibcLocales: texts,
  collations: z.array(z.looseObject({ ...collation, version: text.nullable() })),
  unusableDictionaries: z.array(z.looseObject({ ...dictionary, reason: text })),
  rejectedSettings: z.array(z.looseObject({ name: text, value: text, reason: text })),
});

const plan = objectOf<ImportPlan>({
  inspection: objectOf<ServerInspection>({ source, installation, operatorSettings: z.record(text, text) }),
  findings: z.array(
    objectOf<CheckResult>({ level: z.enum(['note', 'warn', 'stop']), message: text, action: text.nullable() }),
  ),
  logicalCopy: z.looseObject({ reason: text, pgDumpDirectory: text }).nullable(),
});

const access = objectOf<WriteAccess>({
  roles: texts,
  rights: z.record(text, texts),
  restrictions: z.array(z.looseObject({ remedy: text, isOrdinary: flag })),
});

const result = objectOf<ImportResult>({
  doubt: text.nullable().optional(),
  isSourceGone: flag.optional(),
  writeAccess: access,
  uncopiedRelations: z.array(z.looseObject({ name: text, reason: text })),
  detachedSubscriptions: texts,
});

const lifted = z.looseObject({ database: text, restore: texts }).optional();

const physicalProgress = objectOf<PhysicalImportProgress>({
  cutover: objectOf<NonNullable<PhysicalImportProgress['cutover']>>({
    doubt: text.nullable(),
    isSourceGone: flag.optional(),
  }).nullable(),
  lifted,
  result: result.optional(),
});

const followedTable = objectOf<FollowedTable>({
  oid: text,
  bytes: number,
  version: objectOf<FollowedTable['version']>({
    identity: text,
    file: text,
    columns: z.array(z.looseObject({ name: text, xmin: text, hasMissing: flag })),
    horizon: text,
    isUnpublished: flag,
  }),
  wasAltered: flag.optional(),
});

const subscription = objectOf<Subscription>({
  tables: objectOf<Subscription['tables']>({
    followed: z.map(text, followedTable),
    deferred: texts,
    unverified: textSet,
    withPlaceholders: textSet,
    dropStatements: texts,
  }),
  schema: definitions,
  created: z.looseObject({ origin: text, publicationVersion: text }).nullable(),
  targetSystemId: text,
  restoreRestrictions: texts,
  droppedConstraints: textSet,
  truncatedReferrers: textSet,
  populatedViews: texts,
});

const subscriptionProgress = z.array(z.object({ name: text, tables: text }).catchall(text.nullable()));

const logicalProgress = objectOf<LogicalImportProgress>({
  cutover: z.looseObject({ before: z.array(subscriptionProgress), after: z.array(subscriptionProgress) }).nullable(),
  settings: texts,
  definitions,
  eventTriggers: z.map(text, z.looseObject({ enable: texts, disable: texts })),
  subscriptions: z.map(text, subscription),
  monitor: objectOf<LogicalImportProgress['monitor']>({
    lostSlot: text.optional(),
    flushedLsn: z.union([z.bigint(), z.literal('receded')]),
    startedAt: text.optional(),
  }),
  hasLostUnloggedData: flag.optional(),
  lifted,
});

const sourceSubscriptions = z.array(objectOf<SourceSubscription>({ database: text, name: text, isEnabled: flag }));
const sourceRules = z
  .looseObject({ accessRules: text.nullable().optional(), accessProblem: text.optional() })
  .optional();
const tlsFile = text.nullable();

/** Returns the schema of the record of a logical or a physical copy, which differ in their progress. */
export const getImportRecordSchema = (isLogical: boolean): z.ZodType<ImportRecord> =>
  objectOf<ImportRecord>({
    member: text,
    major: number,
    server: objectOf<ImportRecord['server']>({
      major: number,
      bytes: number,
      hasWildcardSynchronousStandby: flag,
      superuserRole: text,
      ordinaryRoles: texts,
      displayAddress: text,
    }),
    tls: z
      .union([
        z.looseObject({
          mode: z.enum(['disable', 'require', 'verify-ca', 'verify-full']),
          rootCert: tlsFile,
          cert: tlsFile,
          key: tlsFile,
        }),
        z.looseObject({ ca: text, cert: text, key: text }),
      ])
      .nullable(),
    plan,
    knowledge: objectOf<SourceKnowledge>({
      source,
      seenAtMs: z.looseObject({ databases: number, settings: number, values: number }),
    }),
    rules: objectOf<ImportedRulesState>({
      first: sourceRules,
      last: sourceRules,
      chosen: text.nullable().optional(),
    }).optional(),
    pattern: text,
    access,
    subscriptions: sourceSubscriptions,
    disabled: sourceSubscriptions,
    progress: isLogical ? logicalProgress : physicalProgress,
    decidedAtMs: number.nullable(),
    result: result.nullable(),
  });
