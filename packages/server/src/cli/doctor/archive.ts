// The `doctor` check of the WAL archive's storage.

import { existsSync } from 'node:fs';
import { randomBytes } from 'node:crypto';
import { openPlace } from '../../archive/open-place.ts';
import { EmbeddedStore } from '../../store/embedded.ts';
import { type Check, fail, ok } from './check.ts';

/** Writes a test object to the archive and removes it, which reveals a full disk, missing bucket permissions or a wrong address. */
export const archive: Check = async ({ loaded, cluster }) => {
  const known = existsSync(cluster.paths.state) ? EmbeddedStore.open(cluster.paths.state).current.state.archive?.to : null;
  const to = loaded.settings.backups.to ?? known ?? null;
  if (to === null || to === 'none') return ok('archive', 'none; with --backups-to you can go back to any moment');
  try {
    const place = await openPlace(to);
    const name = `check/${randomBytes(8).toString('hex')}`;
    await place.create(name, randomBytes(1024));
    await place.remove(name);
    return ok('archive', `${place.title} can be written to`);
  } catch (error) {
    return fail(
      'archive',
      (error as Error).message,
      'Free some space, or correct the address or the permissions. Until then, the servers keep the WAL.',
    );
  }
};
