// Keeps a replica with the defect `dumpOfReplica` from exporting snapshots. A transaction that imports one can mark
// committed rows as aborted, which lasts beyond a promotion. PostgreSQL has no setting for this, but each export writes
// a file in pg_snapshots, so that directory is made read-only.

import { join } from 'node:path';
import { exists, nullIfMissing } from '@understudy/os';
import { chmod, readdir, rm, stat } from '@understudy/os/fs';
import type { ServerSpec } from '../config/spec.ts';
import { hasDefect, KNOWN_DEFECTS } from '../install/minor-releases.ts';

const OWNER_WRITE = 0o200;

/**
 * Forbids or allows exports, as standby.signal and the release demand. A running replica is never allowed them again,
 * because it may be older than the installed programs. Throws file system errors.
 */
export async function reconcileSnapshotExports({ paths, provider }: ServerSpec, isRunning: boolean): Promise<void> {
  const directory = join(paths.dataDirectory, 'pg_snapshots');
  const isReplica = (): Promise<boolean> => exists(join(paths.dataDirectory, 'standby.signal'));
  const mode = (await stat(directory).catch(nullIfMissing))?.mode;
  if (mode === undefined) return;
  const isAllowed = (mode & OWNER_WRITE) !== 0;
  if ((await isReplica()) && hasDefect(KNOWN_DEFECTS.dumpOfReplica, provider.version.text)) {
    if (!isAllowed) return;
    // These files could still be imported, and could not be deleted later.
    for (const name of await readdir(directory)) await rm(join(directory, name), { force: true });
    await chmod(directory, mode & ~OWNER_WRITE);
    // A promotion may have ended meanwhile.
    if (!(await isReplica())) await chmod(directory, mode);
  } else if (!isAllowed && !(isRunning && (await isReplica()))) await chmod(directory, mode | OWNER_WRITE);
}
