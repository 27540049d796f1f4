// Recognizes the backups of other tools, so that a new archive is not begun among them.

import { isOwnFolderName } from '@understudy/core/archive';
import type { ArchiveStorage } from './storage/storage.ts';

/** Paths that only that tool writes. A `*` stands for any folder. */
const SIGNS: Readonly<Record<string, readonly string[]>> = {
  // Barman's destination has a folder for each server, and users name either level.
  'Barman or CloudNativePG': ['base/*/backup.info', 'wals/', '*/base/*/backup.info', '*/wals/'],
  pgBackRest: ['backup/*/backup.info', 'archive/*/archive.info'],
  'WAL-G or WAL-E': ['basebackups_005/', 'wal_005/'],
  pg_probackup: ['backups/*/pg_probackup.conf'],
  pg_basebackup: ['backup_manifest', 'backup_label', 'base.tar', 'base.tar.gz'],
};
/** Limits the search in a place with many folders. Nothing foreign is changed, whether or not it is found. */
const MAX_FOLDERS_PER_WILDCARD = 20;

/**
 * Returns a phrase that names the tool whose backups are in the storage and a path that shows it, or null. Throws
 * `ArchiveError` if the top of the storage cannot be listed.
 */
export async function findOtherBackups(storage: ArchiveStorage): Promise<string | null> {
  const listings = new Map([['', Promise.resolve(await storage.listChildren(''))]]);
  const find = async (prefix: string, [part, ...rest]: readonly string[]): Promise<string | undefined> => {
    if (part === undefined) return prefix;
    // A folder of somebody else may be closed to us.
    const children = await listings.getOrInsertComputed(prefix, () => storage.listChildren(prefix).catch(() => []));
    const matches = children.filter(child => (part === '*/' ? child.endsWith('/') : child === part));
    const found = await Promise.all(
      matches.slice(0, MAX_FOLDERS_PER_WILDCARD).map(child => find(prefix + child, rest)),
    );
    return found.find(Boolean);
  };
  for (const [tool, signs] of Object.entries(SIGNS))
    for (const sign of signs) {
      const path = await find('', sign.split(/(?<=\/)/));
      if (path !== undefined) return `${tool} (${path})`;
    }
  // The cleanup of a new archive would take these for its own.
  const children = (await listings.get('')!).includes('base/') ? await storage.listChildren('base/') : [];
  const own = children.find(child => isOwnFolderName(`base/${child}`));
  return own === undefined ? null : `Understudy, without their archive.json (base/${own})`;
}
