// The `doctor` check of the WAL archive's storage.

import { randomUUID } from 'node:crypto';
import { ArchiveError, probeArchiveStorage } from '@understudy/archive';
import { UnderstudyError } from '@understudy/core/cluster';
import { existsSync } from '@understudy/os/fs';
import { EmbeddedStore } from '@understudy/store';
import { describeHowToRestore, findOtherArchiveOwner, resolveKeyFile } from '../../provision/archive-config.ts';
import { withSharedSettings } from '../../settings/shared.ts';
import { type DoctorCheck, failedResult, passedResult } from './check.ts';

/**
 * Writes a test object to the archive and removes it unless `backups.cleanup` is false. This detects a full disk,
 * missing bucket permissions or a wrong address. Also checks that the key file fits.
 */
export const checkArchiveIsWritable: DoctorCheck = async ({ loadedSettings, cluster }) => {
  const state = existsSync(cluster.paths.state) ? (await EmbeddedStore.open(cluster.paths.state)).current.state : null;
  const stored = state?.archive;
  const archiveLocation = loadedSettings.settings.backups.to ?? stored?.to ?? null;
  if (archiveLocation === null || archiveLocation === 'none')
    return passedResult('archive', 'none; with --backups-to you get point-in-time recovery');
  try {
    const keyFile = resolveKeyFile(stored, loadedSettings.settings.backups.keyFile);
    const owner = existsSync(cluster.paths.marker)
      ? null
      : await findOtherArchiveOwner({ id: randomUUID(), to: archiveLocation, ...(keyFile && { keyFile }) });
    if (owner !== null)
      return failedResult(
        'archive',
        `there is no cluster here, but \`backups.to\` has the archive of the cluster ${owner}`,
        `To restore that cluster, ${describeHowToRestore(archiveLocation, 'one-machine')}.`,
      );
    const { cleanup } = withSharedSettings(loadedSettings.settings, state?.settings).backups;
    const displayName = await probeArchiveStorage(archiveLocation, keyFile, cleanup);
    return passedResult('archive', `${displayName} can be written to${keyFile ? `, encrypted with ${keyFile}` : ''}`);
  } catch (error) {
    const code = error instanceof ArchiveError || error instanceof UnderstudyError ? error.code : null;
    const { message } = error as Error;
    if (code === 'archive-occupied') return failedResult('archive', message, 'Give `backups.to` a place of its own.');
    if (code === 'archive-denied')
      return failedResult('archive', message, 'Allow deletions there, or set `backups.cleanup` to false.');
    return failedResult(
      'archive',
      message,
      `${code === 'archive-key' ? 'Correct backups.keyFile, or that file' : 'Free some space, or correct the address or the permissions'}. Until then, the servers keep the WAL.`,
    );
  }
};
