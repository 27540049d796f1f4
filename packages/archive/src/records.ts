// Validates the JSON records of an archive, which others may be able to write. Unknown keys are kept, because a newer
// release may have added them.

import { SUPERUSER_NAMES } from '@understudy/postgres/client';
import * as z from 'zod/mini';
import { ArchiveError } from './storage/storage.ts';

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
