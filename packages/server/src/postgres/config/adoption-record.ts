// Reads and writes adopted.json. The file marks a member as an adopted server (an existing server that Understudy took
// over), and records what `understudy release` needs to hand the server back.

import { existsSync } from 'node:fs';
import { readFile, rm } from 'node:fs/promises';
import { join } from 'node:path';
import { type PostgresSettings, UnderstudyError } from '@understudy/core/cluster';
import * as z from 'zod';
import type { OsAccount } from '../os/account.ts';
import { errnoOf } from '../os/errors.ts';
import { writeFileAtomically } from '../os/files.ts';

/**
 * The file locations and original configuration of an adopted server. The record is written to the member directory
 * before Understudy first changes the server, and is kept until `understudy release`.
 */
export interface AdoptionRecord {
  readonly schema: 1;
  readonly dataDirectory: string;
  /** The paths of postgresql.conf and pg_hba.conf, which may be outside the data directory. */
  readonly configFile: string;
  readonly hbaFile: string;
  readonly listenAddresses: string;
  readonly socketDirectories: readonly string[];
  readonly maxWalSenders: number;
  readonly maxReplicationSlots: number;
  /** The settings from the command line and environment with which the server was started. */
  readonly commandLineSettings?: PostgresSettings | undefined;
  /** Debian's start.conf, which is set to `disabled` while the server is adopted. Null if there is none. */
  readonly startFile: string | null;
  /** The slot that the replica streamed from before its adoption. */
  readonly formerSlot: string | null;
  /** The contents of the configuration files before the adoption. */
  readonly originals: { readonly config: string; readonly hba: string; readonly auto: string };
}

const text = z.string();
const schema: z.ZodType<AdoptionRecord> = z.strictObject({
  schema: z.literal(1),
  dataDirectory: text.min(1),
  configFile: text.min(1),
  hbaFile: text.min(1),
  listenAddresses: text,
  socketDirectories: z.array(text),
  maxWalSenders: z.number().int(),
  maxReplicationSlots: z.number().int(),
  commandLineSettings: z.record(text, text).optional(),
  startFile: text.nullable(),
  formerSlot: text.nullable(),
  originals: z.strictObject({ config: text, hba: text, auto: text }),
});

const recordPath = (memberDirectory: string): string => join(memberDirectory, 'adopted.json');

/** Returns the member's adoption record, or null if its server was not adopted. Throws `state-corrupt`. */
export async function readAdoptionRecord(memberDirectory: string): Promise<AdoptionRecord | null> {
  const path = recordPath(memberDirectory);
  try {
    return schema.parse(JSON.parse(await readFile(path, 'utf8')));
  } catch (error) {
    if (errnoOf(error) === 'ENOENT') return null;
    throw new UnderstudyError('state-corrupt', { path, why: (error as Error).message }, { cause: error });
  }
}

/** True if the member has an adoption record. */
export function isAdopted(memberDirectory: string): boolean {
  return existsSync(recordPath(memberDirectory));
}

/** Returns the member's data directory, whether or not its server was adopted. Throws `state-corrupt`. */
export async function resolveDataDirectory(memberDirectory: string): Promise<string> {
  const record = isAdopted(memberDirectory) ? await readAdoptionRecord(memberDirectory) : null;
  return record?.dataDirectory ?? join(memberDirectory, 'data');
}

/** Writes the record durably. The mode is 0600, because the saved configuration files may contain passwords. */
export async function writeAdoptionRecord(
  account: OsAccount | null,
  memberDirectory: string,
  record: AdoptionRecord,
): Promise<void> {
  await writeFileAtomically(account, recordPath(memberDirectory), `${JSON.stringify(record, null, 2)}\n`);
}

export async function removeAdoptionRecord(memberDirectory: string): Promise<void> {
  await rm(recordPath(memberDirectory), { force: true });
}
