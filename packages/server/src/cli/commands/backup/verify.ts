// `understudy backup verify`: checks all base backups and WAL of an archive, or of the single backups in a folder.

import { isDeepStrictEqual } from 'node:util';
import { type Archive, checkArchive, type DamageRecord } from '@understudy/archive';
import { EXIT_CODES, type ExitCode, UnderstudyError } from '@understudy/core/cluster';
import { translateArchiveErrors } from '../../../provision/origin.ts';
import type { CommandContext } from '../../context/command-context.ts';
import type { BackupListOptions } from './list.ts';
import { displayAddress, findOwnerConflict, findPolicy, openArchives, resolveBackupLocation } from './locations.ts';

const MAX_LISTED_PROBLEMS = 10;

/**
 * Throws `bad-backup` if something is missing, damaged or lacks its key, or if there is no backup. Also throws
 * `archive-unusable` and `archive-key`.
 */
export async function run(context: CommandContext, options: BackupListOptions): Promise<ExitCode> {
  const location = await resolveBackupLocation(context, options, options.place);
  const path = displayAddress(location.address);
  const { archives, failures } = await openArchives(location);
  if (archives.length === 0 && failures[0]) throw failures[0];
  if (archives.length === 0) throw new UnderstudyError('bad-backup', { path, why: 'there is no archive in it' });
  const verified: object[] = [];
  const problems = failures.map(({ message }) => message.replace(/\.$/, ''));
  for (const archive of archives) {
    const { displayName } = archive.storage;
    const check = async () => await checkArchive(archive, undefined, await findPolicy(archive, location));
    const result = await translateArchiveErrors(displayName, check).catch((error: Error) => {
      if (archives.length === 1) throw error;
      problems.push(error.message.replace(/\.$/, ''));
    });
    if (!result) continue;
    const { problems: found, damage, notes, ...counts } = result;
    if (!options.json) for (const note of notes) context.terminal.err(`In ${displayName}, ${note}.\n`);
    if (location.isClusterArchive)
      await informArchiver(archive, location.address, damage).catch((error: Error) =>
        context.terminal.err(`The result was not recorded for the cluster: ${error.message}.\n`),
      );
    for (const problem of found)
      problems.push(archives.length + failures.length > 1 ? `in ${displayName}, ${problem}` : problem);
    if (found.length > 0) continue;
    verified.push({ archive: displayName, ...counts, notes });
    if (!options.json)
      context.terminal.out(
        `${displayName} ${notes.some(note => note.includes('cold storage')) ? 'has no damage outside of cold storage' : 'is complete'}. Base backups: ${counts.backups}, with ${counts.files} files that match their manifests. WAL files: ${counts.walObjects}, without a gap.\n`,
      );
  }
  if (problems.length > 0) {
    const omitted = problems.length > MAX_LISTED_PROBLEMS ? [`and ${problems.length - MAX_LISTED_PROBLEMS} more`] : [];
    throw new UnderstudyError('bad-backup', {
      path,
      why: [...problems.slice(0, MAX_LISTED_PROBLEMS), ...omitted].join('; '),
    });
  }
  if (options.json) context.terminal.out(`${JSON.stringify({ archives: verified })}\n`);
  return EXIT_CODES.ok;
}

/** Records the damage in the archive, where the archiver finds it and takes a new base backup. */
async function informArchiver(archive: Archive, address: string, damage: DamageRecord): Promise<void> {
  if (isDeepStrictEqual(damage, await archive.readDamageRecord())) return;
  const conflict = await findOwnerConflict(address);
  if (conflict !== null) throw new Error(conflict);
  await archive.recordDamage(damage);
}
