// Checks other binaries before they start on a member's data. A stopped server cannot be asked which collations it
// uses, so its agent keeps a record of them.

import { join } from 'node:path';
import type { PostgresError } from '@understudy/core/cluster';
import { errnoOf, writeFileAtomically } from '@understudy/os';
import { readFile, realpath } from '@understudy/os/fs';
import type { ServerSpec } from '../config/spec.ts';
import { type PostgresProvider, toServerVersionNum } from '../install/provider.ts';
import { type DatabaseCollation, describeCollationMismatches } from '../instance/collations.ts';
import { probeCollationVersions } from './installation-support.ts';

const RECORD_FILE = 'binaries.json';

/** The binaries that a member last ran, and the collations that its data used then. */
export interface BinariesRecord {
  /** Without symbolic links, as PostgreSQL reports it. */
  readonly binDirectory: string;
  /** In the format of `server_version_num`. */
  readonly version: number;
  readonly collations: readonly DatabaseCollation[];
}

export async function writeBinariesRecord(memberDirectory: string, record: BinariesRecord): Promise<void> {
  await writeFileAtomically(null, join(memberDirectory, RECORD_FILE), JSON.stringify(record));
}

/** Returns the member's record, or an empty list if it has none or a damaged one. */
export async function readBinariesRecord(memberDirectory: string): Promise<readonly BinariesRecord[]> {
  try {
    return [JSON.parse(await readFile(join(memberDirectory, RECORD_FILE), 'utf8')) as BinariesRecord];
  } catch (error) {
    if (error instanceof SyntaxError || errnoOf(error) === 'ENOENT') return [];
    throw error;
  }
}

/**
 * Returns a clause for each reason why these members should not start with the installation: it is an older minor
 * release, or it sorts their text differently. Takes a second if a collation in use has a version. Throws
 * `initdb-failed`, or only calls `warn` with a clause if the members last ran this directory and version.
 */
export async function findBinaryChangeObstacles(
  installation: Pick<ServerSpec, 'provider' | 'account'>,
  memberDirectories: readonly string[],
  warn: (message: string) => void,
): Promise<readonly string[]> {
  const { provider } = installation;
  const { version } = provider;
  const records = (await Promise.all(memberDirectories.map(readBinariesRecord))).flat();
  const newest = Math.max(...records.filter(record => isOfMajor(record, version.major)).map(record => record.version));
  // The directory and version say nothing about the libraries, which an upgrade of the operating system replaces.
  const change = await describeCollationChange(installation, records).catch(async (error: PostgresError) => {
    // A full temporary directory must not prevent an ordinary start.
    if (!(await Promise.all(records.map(record => isRecordOf(record, provider)))).every(Boolean)) throw error;
    warn(`the collations could not be checked before the start: ${error.detail?.trim() || error.message}`);
    return null;
  });
  const isOlder = toServerVersionNum(version) < newest;
  return [
    ...(isOlder ? [`it is older than ${version.major}.${newest % 10_000}, which has run on this data`] : []),
    ...(change === null ? [] : [`it may sort text differently: ${change}`]),
  ];
}

const isOfMajor = (record: BinariesRecord, major: number): boolean => Math.floor(record.version / 10_000) === major;

/** Returns true if the record has the provider's directory and version. */
export async function isRecordOf(record: BinariesRecord, provider: PostgresProvider): Promise<boolean> {
  const isSameVersion = record.version === toServerVersionNum(provider.version);
  return isSameVersion && record.binDirectory === (await realpath(provider.binDirectory));
}

/**
 * Names the recorded collations that have another version in the installation, or returns null. Takes a second if any
 * has a version. Throws `initdb-failed`.
 */
export async function describeCollationChange(
  installation: Pick<ServerSpec, 'provider' | 'account'>,
  records: readonly BinariesRecord[],
): Promise<string | null> {
  const byName = records
    .filter(record => isOfMajor(record, installation.provider.version.major))
    .flatMap(({ collations }) => collations)
    .filter(({ actualVersion }) => actualVersion !== null)
    // The member that has seen the most indexes comes last, and wins.
    .sort((a, b) => a.dependents.length - b.dependents.length)
    .map(collation => [JSON.stringify([collation.database, collation.name]), collation] as const);
  const collations = [...new Map(byName).values()];
  const versions = collations.length === 0 ? [] : await probeCollationVersions(installation, collations);
  return describeCollationMismatches(
    collations.flatMap((collation, i) =>
      versions[i] === collation.actualVersion
        ? []
        : {
            ...collation,
            recordedVersion: collation.recordedVersion ?? collation.actualVersion,
            actualVersion: versions[i]!,
          },
    ),
  );
}
