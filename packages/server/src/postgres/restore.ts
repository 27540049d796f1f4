// Restores a local base backup into a member's data directory. Also provides the statements that adjust roles and subscriptions after any restore.

import { createReadStream } from 'node:fs';
import { readdir, readFile, rm, writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import { BACKUP_FILES, type BackupAbout, readAbout, requireMatch, tablespacesOf } from './backup.ts';
import { type FileDigest, findMismatches, parseManifest } from './backup-manifest.ts';
import { agentLogin, type Credentials, ROUTER_ROLE } from './credentials.ts';
import { PostgresError } from './errors.ts';
import { makePrivateDirectory } from './files.ts';
import { makeDataDirectory, writeIsolatedSettings } from './new-data-directory.ts';
import type { ServerSpec } from './replication.ts';
import { REPLICATION_ROLE } from './settings.ts';
import { quoteLiteral, runSingleUser } from './single-user.ts';
import { settingsForRecovery } from './standby-needs.ts';
import { withTablespacesInside } from './tablespace-records.ts';
import { unpackStream, unpackTablespaceInside } from './unpack.ts';

/** Creates a member's data directory from a backup. It unpacks and verifies the backup, recovers to its end, and sets this cluster's passwords, all in a staging directory that is renamed into place at the end. Throws `data-directory-foreign`, `data-directory-version`, `clone-unverified` or `initdb-failed`. */
export async function restoreBackup(spec: ServerSpec, backup: string): Promise<BackupAbout> {
  const { account, credentials, provider } = spec;
  const about = await readAbout(backup);
  const major = Number.parseInt(about.serverVersion, 10);
  if (major !== provider.version.major) {
    throw new PostgresError(
      'data-directory-version',
      `${backup} is of PostgreSQL ${about.serverVersion}, the programs are ${provider.version.text}`,
    );
  }
  return await makeDataDirectory(spec, async side => {
    await makePrivateDirectory(account, side);
    await unpack(spec, backup, side);
    // The file is present if the backup was taken from a replica.
    await rm(join(side, 'standby.signal'), { force: true });
    await writeIsolatedSettings(spec, side);
    const settings = await settingsForRecovery(spec, side);
    await runSingleUser({ account, provider, directory: side, statements: copyStatements(credentials), settings });
    return about;
  });
}

/** Returns the statements that turn a copy of another cluster's data into an independent cluster: they set the superuser's password, and include postRestoreStatements. */
export function copyStatements(credentials: Credentials): readonly string[] {
  const { superuser, superuserRole } = credentials;
  return [passwordStatement({ user: superuserRole, password: superuser }), ...setBackStatements(credentials)];
}

/** Returns the statements to run after restoring earlier data. They set the current passwords on those of Understudy's roles that exist; the agent recreates any that were dropped or renamed. They also disable subscriptions, which would otherwise fetch changes that were already consumed, or that are meant for the original server. */
export function setBackStatements(credentials: Credentials): readonly string[] {
  const { replication, router } = credentials;
  const logins = [agentLogin(credentials), { user: REPLICATION_ROLE, password: replication }, { user: ROUTER_ROLE, password: router }];
  return [...logins.map(passwordStatement), 'UPDATE pg_catalog.pg_subscription SET subenabled = false WHERE subenabled'];
}

function passwordStatement({ user, password }: { readonly user: string; readonly password: string }): string {
  return `DO $$ BEGIN IF EXISTS (SELECT FROM pg_catalog.pg_authid WHERE rolname = '${user}') THEN ALTER ROLE "${user}" PASSWORD ${quoteLiteral(password)}; END IF; END $$`;
}

async function unpack({ account }: ServerSpec, backup: string, side: string): Promise<void> {
  const oids = await tablespacesOf(backup);
  const digests = new Map<string, FileDigest>();
  const note = (found: ReadonlyMap<string, FileDigest>): void => found.forEach((digest, name) => digests.set(name, digest));
  for (const oid of oids) note(await unpackTablespaceInside(createReadStream(join(backup, `${oid}.tar`)), side, oid, account));
  const inside = new Map(oids.map(oid => [oid, null]));
  note(await unpackStream(createReadStream(join(backup, BACKUP_FILES.archive)), side, account, inside));
  requireMatch(findMismatches(parseManifest(await readFile(join(backup, BACKUP_FILES.manifest))), digests));
  await keepTablespacesInside(side);
}

/** Patches the WAL included in a backup, which may create a tablespace while the backup was running; see withInPlaceTablespaces. */
export async function keepTablespacesInside(directory: string): Promise<void> {
  const wal = join(directory, 'pg_wal');
  const names = (await readdir(wal)).filter(name => /^[0-9A-F]{24}$/.test(name)).sort();
  let previous: Buffer | null = null;
  for (const [i, name] of names.entries()) {
    const next = names[i + 1];
    const segment = await readFile(join(wal, name));
    const asItWas = Buffer.from(segment);
    const before = previous;
    const inside = await withTablespacesInside(
      segment,
      async () => before,
      async () => (next === undefined ? null : await readFile(join(wal, next))),
    );
    if (!inside.equals(asItWas)) await writeFile(join(wal, name), inside);
    previous = asItWas;
  }
}
