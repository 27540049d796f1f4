// Defines and validates the JSON records of an archive, which others may be able to write. Unknown keys are kept,
// because a newer release may have added them.

import {
  type ArchivedBackup,
  type ArchivedPosition,
  type ArchiveSummary,
  type ArchiveWriter,
  backupRecordName,
  type NumberedBackup,
} from '@understudy/core/archive';
import {
  formatLsn,
  parseLsn,
  pick,
  type WalPositionJson,
  walPositionFromJson,
  walPositionToJson,
} from '@understudy/core/cluster';
import { SUPERUSER_NAMES } from '@understudy/postgres/client';
import * as z from 'zod/mini';
import { ArchiveError } from './storage/storage.ts';

/**
 * Identifies the cluster that owns an archive. This record is the first object written to an archive. Each base
 * backup writes it again, with the same content.
 */
export interface ArchivedClusterIdentity {
  readonly schema: 1;
  /**
   * The cluster's ID. It distinguishes a cluster from those that were created from its data, which have the same system
   * identifier but write different WAL on the same timelines.
   */
  readonly id: string;
  readonly cluster: string;
  /** PostgreSQL's system identifier, in decimal. */
  readonly systemId: string;
  readonly segmentBytes: number;
}

/** The metadata of a base backup. This record is written last, so a backup without a record is incomplete. */
export interface BackupRecord {
  readonly schema: 1;
  readonly id: string;
  /** Orders the backups without a clock. */
  readonly sequence: number;
  readonly replaces?: ArchivedBackup['replaces'];
  readonly serverVersion: string;
  readonly timeline: number;
  readonly startLsn: string;
  readonly endLsn: string;
  readonly endedAtMs: number;
  /** The ID of the member that the backup was taken from. */
  readonly from: string;
  /** The superuser for administrators, unless that is `postgres`. A new cluster from this backup logs in with it. */
  readonly superuserRole?: string;
  /** For an incremental backup, the ID of the underlying full backup. */
  readonly basedOn?: string;
  /** The uncompressed size. `storedBytes` is the size in the archive. */
  readonly bytes: number;
  readonly storedBytes: number;
  readonly files: number;
  /** Names of the chunks that hold the concatenated tar archives of the tablespaces and the data directory. */
  readonly pieces: readonly string[];
  /** The offset at which each tablespace's tar archive ends. Absent if there are no tablespaces. */
  readonly tablespaces?: readonly { readonly oid: string; readonly endBytes: number }[];
}

/** The damage that reading the archive's objects has revealed, and that a listing does not show. */
export interface DamageRecord {
  readonly backupIds: readonly string[];
  readonly walNames: readonly string[];
}

/** The outcome of the test restores so far. */
export interface TestRestoreRecord {
  /** When one last succeeded, or null if none has. */
  readonly atMs: number | null;
  /** Why the last one failed, if it did. */
  readonly failure?: string;
}

const matching = (pattern: RegExp) => z.string().check(z.regex(pattern));
const count = z.int().check(z.gte(0));
const timeline = z.int().check(z.gte(1), z.lte(0xffff_ffff));
const lsn = matching(/^[0-9A-F]{1,8}\/[0-9A-F]{1,8}$/i);
/** The range of a `Date`. */
const timeMs = z.number().check(z.gte(0), z.lte(8.64e15));
const backupId = matching(/^\w[\w.:-]*$/);
/** A text that is shown in a terminal. */
const label = matching(/^\P{Cc}*$/u);

const texts = z.record(z.string(), z.string());

const summary = z.looseObject({
  oldestAtMs: z.nullable(timeMs),
  backups: count,
  unusableBackups: z.optional(z.looseObject({ damaged: count, cold: count, keyMissing: count })),
  lastBackupAtMs: z.nullable(timeMs),
  provenAtMs: z.nullable(timeMs),
  problem: z.nullable(
    z.looseObject({ alarm: z.enum(['archive-unrestorable', 'backups-failing', 'cleanup-failing']), why: z.string() }),
  ),
});

type RecordKind = 'owner' | 'backup' | 'position' | 'restore' | 'testRestore' | 'damage' | 'configuration';

const SCHEMAS: Readonly<Record<RecordKind, z.ZodMiniType>> = {
  owner: z.looseObject({
    schema: z.literal(1),
    id: label,
    cluster: label,
    systemId: matching(/^\d{1,20}$/),
    // A power of two from 1 MB to 1 GB (IsValidWalSegSize in xlog_internal.h).
    segmentBytes: z.literal(Array.from({ length: 11 }, (_, i) => 2 ** (20 + i))),
  }),
  backup: z
    .looseObject({
      schema: z.literal(1),
      id: backupId,
      sequence: count,
      replaces: z.optional(z.array(z.string())),
      serverVersion: label,
      timeline,
      startLsn: lsn,
      endLsn: lsn,
      endedAtMs: timeMs,
      from: label,
      basedOn: z.optional(backupId),
      bytes: count,
      storedBytes: count,
      // The name becomes part of SQL statements.
      superuserRole: z.optional(z.enum(SUPERUSER_NAMES)),
      files: count,
      pieces: z.array(matching(/^base\/[^/]+\/\w[\w.-]*$/)),
      tablespaces: z.optional(z.array(z.looseObject({ oid: matching(/^\d{1,10}$/), endBytes: count }))),
    })
    .check(z.refine(({ id, pieces }) => pieces.every(name => name.startsWith(`base/${id}/`)))),
  position: z.looseObject({
    timeline,
    lsn,
    history: z.array(z.looseObject({ timeline, endLsn: lsn, nextId: z.optional(matching(/^\w+$/)) })),
    atMs: timeMs,
    sinceLsn: lsn,
    configuration: z.optional(count),
    writer: z.optional(z.looseObject({ directory: z.string(), fingerprint: z.string(), sequence: count })),
    // The summary only informs, so one that does not fit must not make the position unreadable.
    // oxlint-disable-next-line promise/valid-params -- This is the catch of zod.
    summary: z.catch(z.optional(summary), () => undefined),
  }),
  restore: z.looseObject({ timeline, atMs: timeMs }),
  testRestore: z.looseObject({ atMs: z.nullable(timeMs), failure: z.optional(z.string()) }),
  configuration: z.looseObject({
    accessRules: z.nullable(z.string()),
    postgres: z.record(z.string(), z.nullable(z.string())),
    settings: texts,
    adoptedSettings: texts,
    durability: z.looseObject({
      mode: z.enum(['quorum', 'async']),
      acks: count,
      whenAlone: z.enum(['continue', 'block']),
      isWhenAloneAuto: z.optional(z.boolean()),
      acksFrom: z.enum(['any-zone', 'other-zones']),
      maxLossBytes: count,
    }),
    server: z.optional(z.looseObject({ postgres: texts, files: texts })),
  }),
  damage: z.looseObject({ backupIds: z.array(z.string()), walNames: z.array(z.string()) }),
};

/** Parses the content of the object `name`. Throws `archive-damaged`. */
export function parseRecord<T>(kind: RecordKind, name: string, content: Buffer): T {
  try {
    const { data, error } = SCHEMAS[kind].safeParse(JSON.parse(content.toString('utf8')));
    if (error) throw new Error(`${error.issues[0]!.path.join('.') || 'its content'} is not valid`);
    return data as T;
  } catch (error) {
    throw new ArchiveError('archive-damaged', `${name} cannot be read: ${(error as Error).message}`, { cause: error });
  }
}

/** Parses the object `name`, which must be the record of the backup that it names. Throws `archive-damaged`. */
export function parseBackupRecord(name: string, content: Buffer): BackupRecord {
  const record = parseRecord<BackupRecord>('backup', name, content);
  if (name !== backupRecordName(record.id))
    throw new ArchiveError('archive-damaged', `${name} is that of ${record.id}`);
  return record;
}

export function toArchivedBackup({ basedOn, replaces, ...record }: BackupRecord): NumberedBackup {
  return {
    ...pick(record, 'id', 'sequence', 'timeline', 'endedAtMs'),
    startLsn: parseLsn(record.startLsn),
    endLsn: parseLsn(record.endLsn),
    ...(basedOn && { basedOn }),
    ...(replaces && { replaces }),
  };
}

export interface PositionJson extends WalPositionJson {
  readonly atMs: number;
  /** The archive has no gap from this LSN on. This key is stored in `position.json`. */
  readonly sinceLsn: string;
  readonly configuration?: number;
  readonly writer?: ArchiveWriter;
  readonly summary?: ArchiveSummary;
}

export const positionToJson = ({
  atMs,
  sinceLsn,
  configuration,
  writer,
  summary,
  ...position
}: ArchivedPosition): PositionJson => ({
  ...walPositionToJson(position),
  atMs,
  sinceLsn: formatLsn(sinceLsn),
  ...(configuration !== undefined && { configuration }),
  ...(writer && { writer }),
  ...(summary && { summary }),
});

export const positionFromJson = ({
  atMs,
  sinceLsn,
  configuration,
  writer,
  summary,
  ...position
}: PositionJson): ArchivedPosition => ({
  ...walPositionFromJson(position),
  atMs,
  sinceLsn: parseLsn(sinceLsn),
  ...(configuration !== undefined && { configuration }),
  ...(writer && { writer }),
  ...(summary && { summary }),
});

export function toJson(value: object): Buffer {
  return Buffer.from(`${JSON.stringify(value, null, 2)}\n`);
}
