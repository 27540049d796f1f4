// Finds the archives that the `backup` subcommands work on.

import { Archive, openArchiveStorage } from '@understudy/archive';
import type { RetentionPolicy } from '@understudy/core/archive';
import { type ClusterState, DEFAULT_SETTINGS, UnderstudyError } from '@understudy/core/cluster';
import { isAccessedAsRoot } from '@understudy/os';
import { existsSync, stat } from '@understudy/os/fs';
import { EmbeddedStore } from '@understudy/store';
import { readStateCopy } from '../../../cluster-dir/state-copy.ts';
import { resolveArchiveSpec, resolveKeyFile, toRetentionPolicy } from '../../../provision/archive-config.ts';
import { translateArchiveErrors } from '../../../provision/origin.ts';
import { loadCommandSettings } from '../../../settings/load.ts';
import { findProjectDirectory } from '../../../settings/project.ts';
import { withSharedSettings } from '../../../settings/shared.ts';
import { findLocalCluster, findRemoteUrl } from '../../client/target.ts';
import type { CommandContext, CommonCliOptions } from '../../context/command-context.ts';
import { findNamedKeyFile } from '../../options/key-file.ts';
import { resolveArchiveUrlOrPath } from '../../options/recovery-target.ts';

const DEFAULT_BACKUP_DIRECTORY = './understudy-backups';
/** The end of the name that `backup create --into` gives to a single backup's folder. */
export const SINGLE_BACKUP_FOLDER: RegExp = /-\d{8}T\d{6}Z\/?$/;

export interface BackupLocation {
  /** An absolute directory or an `s3://` URL. It is an archive, or holds single backups one level below. */
  readonly address: string;
  /** True if this is where the local cluster archives to. */
  readonly isClusterArchive: boolean;
  /** The path of the key file, or null. */
  readonly keyFile: string | null;
  /** The state of the cluster in this machine's directory, or null if there is none or a URL names the cluster. */
  readonly state: ClusterState | null;
}

/**
 * Returns the location that the user has named. The default is the archive of the local cluster, whether that runs or
 * not, and without a cluster the one that the configuration names. For a cluster that has no archive or is addressed by
 * its URL, the default is `./understudy-backups`.
 */
export async function resolveBackupLocation(
  context: CommandContext,
  options: CommonCliOptions,
  named: string | undefined,
): Promise<BackupLocation> {
  const isRemote = findRemoteUrl(context, options) !== undefined;
  const paths = isRemote ? null : (await findLocalCluster(context, options, 'backup')).paths;
  const state =
    paths && (existsSync(paths.state) ? (await EmbeddedStore.open(paths.state)).current.state : readStateCopy(paths));
  const clusterArchive = state?.archive?.to;
  const configured = paths && !state && named === undefined ? await findConfiguredArchive(context) : null;
  if (paths && options.data !== undefined && !existsSync(paths.root) && (named ?? configured) === null)
    throw new UnderstudyError('no-cluster', { path: paths.root });
  const base = named === undefined ? await findProjectDirectory(context.cwd) : context.cwd;
  const place = named ?? clusterArchive ?? configured ?? DEFAULT_BACKUP_DIRECTORY;
  const address = resolveArchiveUrlOrPath(place, base, named === undefined ? 'backups.to' : 'the place', 'backup');
  const keyFile = resolveKeyFile(state?.archive, await findNamedKeyFile(context, 'backup', options));
  return { address, isClusterArchive: address === clusterArchive, keyFile, state };
}

async function findConfiguredArchive(context: CommandContext): Promise<string | null> {
  const { settings } = await loadCommandSettings(context, 'backup');
  return resolveArchiveSpec(undefined, settings)?.to ?? null;
}

/** Returns the address of the folder `name` at `address`, with the same options if that is a bucket. */
export function joinAddress(address: string, name: string): string {
  const queryStart = address.startsWith('s3://') && address.includes('?') ? address.indexOf('?') : address.length;
  return `${address.slice(0, queryStart).replace(/\/$/, '')}/${name}${address.slice(queryStart)}`;
}

/** Returns the address for messages, without a bucket's options. */
export function displayAddress(address: string): string {
  return address.startsWith('s3://') ? address.replace(/\?.*/s, '') : address;
}

/**
 * Opens the archive at the location, or else the archives directly below it. `failures` has the error of each of those
 * that cannot be opened. Throws `archive-unusable` or `archive-key` if the location itself cannot be used.
 */
export async function openArchives({
  address,
  isClusterArchive,
  keyFile,
}: BackupLocation): Promise<{ readonly archives: readonly Archive[]; readonly failures: readonly Error[] }> {
  return await translateArchiveErrors(displayAddress(address), async () => {
    const storage = await openArchiveStorage(address, keyFile);
    const archive = isClusterArchive ? await requireArchive(address, keyFile) : await Archive.openIfExists(storage);
    if (archive !== null) return { archives: [archive], failures: [] };
    const [archives, failures]: [Archive[], Error[]] = [[], []];
    const isArchive = async (folder: string): Promise<boolean> =>
      // A folder of somebody else may be closed to this user.
      (
        await storage.listChildren(folder).catch(() => (SINGLE_BACKUP_FOLDER.test(folder) ? ['archive.json'] : []))
      ).some(name => name === 'archive.json' || name === 'position.json');
    for (const folder of (await storage.listChildren('')).filter(name => name.endsWith('/')).sort()) {
      if (!(await isArchive(folder))) continue;
      const each = joinAddress(address, folder.slice(0, -1));
      await translateArchiveErrors(displayAddress(each), () => requireArchive(each, keyFile)).then(
        found => archives.push(found),
        (error: Error) => failures.push(error),
      );
    }
    return { archives, failures };
  });
}

/** Returns the policy of the archive's cluster, or null for a single backup or if the archive does not tell. */
export async function findPolicy(
  archive: Archive,
  { isClusterArchive, state }: BackupLocation,
): Promise<RetentionPolicy | null> {
  let shared = state?.settings;
  if (!isClusterArchive) {
    const object = (await archive.listConfigurations()).at(-1);
    // The backups must be listed even if the record is damaged.
    const record = object && (await archive.readConfiguration(object).catch(() => null));
    if (!record?.server) return null;
    shared = { version: 0, values: record.settings, adopted: record.adoptedSettings };
  }
  return toRetentionPolicy(withSharedSettings(DEFAULT_SETTINGS, shared).backups);
}

/** Throws `archive-unusable` if there is no archive at the address, and `ArchiveError`. */
export async function requireArchive(address: string, keyFile: string | null): Promise<Archive> {
  const archive = await Archive.openIfExists(await openArchiveStorage(address, keyFile));
  if (archive !== null) return archive;
  throw new UnderstudyError('archive-unusable', { path: displayAddress(address), why: 'archive.json is missing' });
}

/** Returns why this user must not write to the archive, whose files are private to their owner, or null if it may. */
export async function findOwnerConflict(address: string): Promise<string | null> {
  if (address.startsWith('s3://') || !(await isAccessedAsRoot(address))) return null;
  const { uid } = await stat(`${address}/archive.json`).catch(() => stat(`${address}/position.json`));
  return uid === 0 ? null : `${address} belongs to the user with ID ${uid}; run the command as that user`;
}
