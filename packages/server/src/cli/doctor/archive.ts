// The `doctor` check of the WAL archive's storage.

import { ArchiveError, probeArchiveStorage } from '@understudy/archive';
import { existsSync } from '@understudy/os/fs';
import { EmbeddedStore } from '@understudy/store';
import { describeHowToRestore, findOtherArchiveOwner, resolveKeyFile } from '../../provision/archive-config.ts';
import { type DoctorCheck, failedResult, passedResult } from './check.ts';

/**
 * Writes a test object to the archive and then removes the object. This detects a full disk, missing bucket permissions
 * or a wrong address. Also checks that the key file fits.
 */
export const checkArchiveIsWritable: DoctorCheck = async ({ loadedSettings, cluster }) => {
  const stored = existsSync(cluster.paths.state)
    ? (await EmbeddedStore.open(cluster.paths.state)).current.state.archive
    : undefined;
  const archiveLocation = loadedSettings.settings.backups.to ?? stored?.to ?? null;
  if (archiveLocation === null || archiveLocation === 'none')
    return passedResult('archive', 'none; with --backups-to you get point-in-time recovery');
  try {
    const keyFile = resolveKeyFile(stored, loadedSettings.settings.backups.keyFile);
    const displayName = await probeArchiveStorage(archiveLocation, keyFile);
    const owner = existsSync(cluster.paths.marker)
      ? null
      : await findOtherArchiveOwner({ id: '', to: archiveLocation, ...(keyFile && { keyFile }) });
    if (owner !== null)
      return failedResult(
        'archive',
        `there is no cluster here, but \`backups.to\` has the archive of the cluster ${owner}`,
        `To restore that cluster, ${describeHowToRestore(archiveLocation, 'one-machine')}.`,
      );
    return passedResult('archive', `${displayName} can be written to${keyFile ? `, encrypted with ${keyFile}` : ''}`);
  } catch (error) {
    const isKeyError = error instanceof ArchiveError && error.code === 'archive-key';
    return failedResult(
      'archive',
      (error as Error).message,
      `${isKeyError ? 'Correct backups.keyFile, or that file' : 'Free some space, or correct the address or the permissions'}. Until then, the servers keep the WAL.`,
    );
  }
};
