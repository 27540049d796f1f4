// Restores a local base backup into a member's data directory. Also provides the statements that adjust roles and
// subscriptions after any restore.

import { createReadStream } from 'node:fs';
import { readdir, readFile, rm, writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import { clearTablespaceLocations, isWalSegmentName } from '@understudy/core/wal';
import { type Credentials, deriveAgentLogin, ROUTER_ROLE } from '../client/credentials.ts';
import { computeRecoverySettings } from '../config/recovery-settings.ts';
import { REPLICATION_ROLE } from '../config/settings.ts';
import type { ServerSpec } from '../config/spec.ts';
import { type FileDigest, findManifestMismatches, parseManifest } from '../formats/backup-manifest.ts';
import { quotePasswordLiteral, runSingleUser } from '../instance/single-user.ts';
import { PostgresError } from '../os/errors.ts';
import { makePrivateDirectory } from '../os/files.ts';
import {
  assertManifestMatches,
  BACKUP_FILES,
  type BackupMetadata,
  listBackupTablespaces,
  readBackupMetadata,
} from './backup.ts';
import { createDataDirectoryAtomically, writeIsolatedServerSettings } from './create.ts';
import { unpackArchiveStream, unpackInPlaceTablespace } from './unpack.ts';

/**
 * Creates a member's data directory from a backup. It unpacks and verifies the backup, recovers to its end, and sets
 * this cluster's passwords, all in a staging directory that is renamed into place at the end. Throws
 * `data-directory-foreign`, `data-directory-version`, `clone-unverified` or `initdb-failed`.
 */
export async function restoreBackup(spec: ServerSpec, backupDirectory: string): Promise<BackupMetadata> {
  const { account, credentials, provider } = spec;
  const info = await readBackupMetadata(backupDirectory);
  const major = Number.parseInt(info.serverVersion, 10);
  if (major !== provider.version.major) {
    throw new PostgresError(
      'data-directory-version',
      `${backupDirectory} is of PostgreSQL ${info.serverVersion}, the programs are ${provider.version.text}`,
    );
  }
  return await createDataDirectoryAtomically(spec, async staging => {
    await makePrivateDirectory(account, staging);
    await unpackBackup(spec, backupDirectory, staging);
    // standby.signal is present if the backup was taken from a replica.
    await rm(join(staging, 'standby.signal'), { force: true });
    await writeIsolatedServerSettings(spec, staging);
    const settings = await computeRecoverySettings(spec, staging);
    await runSingleUser({
      account,
      provider,
      directory: staging,
      statements: restoreAsNewClusterStatements(credentials),
      settings,
    });
    return info;
  });
}

/**
 * Returns the statements that turn a copy of another cluster's data into an independent cluster. The first statement
 * sets the superuser's password, and the rest come from `postRestoreStatements`.
 */
export function restoreAsNewClusterStatements(credentials: Credentials): readonly string[] {
  const { superuser, superuserRole } = credentials;
  return [passwordStatement({ user: superuserRole, password: superuser }), ...postRestoreStatements(credentials)];
}

/**
 * Returns the statements to run after restoring earlier data. The statements set the current password on each of
 * Understudy's roles that exists. (The agent later recreates a role that was dropped or renamed.) They also disable
 * logical subscriptions, which would otherwise fetch changes that were already consumed, or that are meant for the
 * original server.
 */
export function postRestoreStatements(credentials: Credentials): readonly string[] {
  const { replication, router } = credentials;
  const logins = [
    deriveAgentLogin(credentials),
    { user: REPLICATION_ROLE, password: replication },
    { user: ROUTER_ROLE, password: router },
  ];
  return [
    ...logins.map(passwordStatement),
    'UPDATE pg_catalog.pg_subscription SET subenabled = false WHERE subenabled',
  ];
}

function passwordStatement({ user, password }: { readonly user: string; readonly password: string }): string {
  return `DO $$ BEGIN IF EXISTS (SELECT FROM pg_catalog.pg_authid WHERE rolname = '${user}') THEN ALTER ROLE "${user}" PASSWORD ${quotePasswordLiteral(password)}; END IF; END $$`;
}

async function unpackBackup({ account }: ServerSpec, backupDirectory: string, staging: string): Promise<void> {
  const oids = await listBackupTablespaces(backupDirectory);
  const digests = new Map<string, FileDigest>();
  const addDigests = (found: ReadonlyMap<string, FileDigest>): void =>
    found.forEach((digest, name) => digests.set(name, digest));
  for (const oid of oids)
    addDigests(
      await unpackInPlaceTablespace(createReadStream(join(backupDirectory, `${oid}.tar`)), staging, oid, account),
    );
  const inPlaceTablespaces = new Map(oids.map(oid => [oid, null]));
  addDigests(
    await unpackArchiveStream(
      createReadStream(join(backupDirectory, BACKUP_FILES.archive)),
      staging,
      account,
      inPlaceTablespaces,
    ),
  );
  assertManifestMatches(
    findManifestMismatches(parseManifest(await readFile(join(backupDirectory, BACKUP_FILES.manifest))), digests),
  );
  await rewriteWalForInPlaceTablespaces(staging);
}

/**
 * Rewrites the WAL included in a backup so that a tablespace created during the backup is replayed as an in-place
 * tablespace (a directory inside pg_tblspc) instead of at its original path.
 */
export async function rewriteWalForInPlaceTablespaces(directory: string): Promise<void> {
  const walDirectory = join(directory, 'pg_wal');
  const names = (await readdir(walDirectory)).filter(isWalSegmentName).sort();
  let previous: Buffer | null = null;
  for (const [i, name] of names.entries()) {
    const next = names[i + 1];
    const segment = await readFile(join(walDirectory, name));
    const original = Buffer.from(segment);
    const previousSegment = previous;
    const patchedSegment = await clearTablespaceLocations(
      segment,
      async () => previousSegment,
      async () => (next === undefined ? null : await readFile(join(walDirectory, next))),
    );
    if (!original.equals(patchedSegment)) await writeFile(join(walDirectory, name), patchedSegment);
    previous = original;
  }
}
