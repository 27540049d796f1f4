// Reads and writes adopted.json. The file marks a member as an adopted server (an existing server that Understudy took
// over), and records what `understudy cluster release` needs to hand the server back.

import { join } from 'node:path';
import { UnderstudyError } from '@understudy/core/cluster';
import { errnoOf, isAccessible, type OsAccount, writeFileAtomically } from '@understudy/os';
import { readFile, rm } from '@understudy/os/fs';
import type { AdoptionRecord } from './adoption-record-schema.ts';

export type { AdoptionRecord };

const recordPath = (memberDirectory: string): string => join(memberDirectory, 'adopted.json');

/** Returns the member's adoption record, or null if its server was not adopted. Throws `state-corrupt`. */
export async function readAdoptionRecord(memberDirectory: string): Promise<AdoptionRecord | null> {
  const path = recordPath(memberDirectory);
  try {
    const content: unknown = JSON.parse(await readFile(path, 'utf8'));
    return (await import('./adoption-record-schema.ts')).adoptionRecordSchema.parse(content);
  } catch (error) {
    if (errnoOf(error) === 'ENOENT') return null;
    throw new UnderstudyError('state-corrupt', { path, why: (error as Error).message }, { cause: error });
  }
}

/** True if the member has an adoption record. */
export async function isAdopted(memberDirectory: string): Promise<boolean> {
  return await isAccessible(recordPath(memberDirectory));
}

/** Returns the member's data directory, whether or not its server was adopted. Throws `state-corrupt`. */
export async function resolveDataDirectory(memberDirectory: string): Promise<string> {
  const record = (await isAdopted(memberDirectory)) ? await readAdoptionRecord(memberDirectory) : null;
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
