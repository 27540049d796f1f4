// The `doctor` check of the WAL archive's storage.

import { randomBytes } from 'node:crypto';
import { openArchiveStorage } from '@understudy/archive';
import { existsSync } from '@understudy/os/fs';
import { EmbeddedStore } from '@understudy/store';
import { type DoctorCheck, failedResult, passedResult } from './check.ts';

/**
 * Writes a test object to the archive and then removes the object. This detects a full disk, missing bucket permissions
 * or a wrong address.
 */
export const checkArchiveIsWritable: DoctorCheck = async ({ loadedSettings, cluster }) => {
  const storedLocation = existsSync(cluster.paths.state)
    ? (await EmbeddedStore.open(cluster.paths.state)).current.state.archive?.to
    : null;
  const archiveLocation = loadedSettings.settings.backups.to ?? storedLocation ?? null;
  if (archiveLocation === null || archiveLocation === 'none')
    return passedResult('archive', 'none; with --backups-to you get point-in-time recovery');
  try {
    const storage = await openArchiveStorage(archiveLocation);
    const name = `check/${randomBytes(8).toString('hex')}`;
    await storage.create(name, randomBytes(1024));
    await storage.remove(name);
    return passedResult('archive', `${storage.displayName} can be written to`);
  } catch (error) {
    return failedResult(
      'archive',
      (error as Error).message,
      'Free some space, or correct the address or the permissions. Until then, the servers keep the WAL.',
    );
  }
};
