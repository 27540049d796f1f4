// `understudy backup list`: prints the base backups of an archive, or the single backups in a folder, oldest first.

import type { Archive, BackupRecord } from '@understudy/archive';
import { EXIT_CODES, type ExitCode, formatBytes } from '@understudy/core/cluster';
import { translateArchiveErrors } from '../../../provision/origin.ts';
import type { CommandContext, CommonCliOptions } from '../../context/command-context.ts';
import { displayAddress, openArchives, resolveBackupLocation } from './locations.ts';

export interface BackupListOptions extends CommonCliOptions {
  readonly place?: string;
}

/** A backup as `--json` prints it. `archive` is the directory or bucket to give to `up --from`. */
export type ListedBackup = Omit<BackupRecord, 'pieces'> & { readonly archive: string; readonly cluster: string };

export async function run(context: CommandContext, options: BackupListOptions): Promise<ExitCode> {
  const location = await resolveBackupLocation(context, options, options.place);
  const backups: ListedBackup[] = [];
  for (const archive of await openArchives(location))
    backups.push(...(await translateArchiveErrors(archive.storage.displayName, () => listBackups(archive))));
  backups.sort((a, b) => a.endedAtMs - b.endedAtMs);
  if (options.json) context.terminal.out(`${JSON.stringify({ backups })}\n`);
  else if (backups.length > 0) context.terminal.out(backups.map(formatBackupLine).join(''));
  else
    context.terminal.err(
      `There is no backup in ${displayAddress(location.address)}. \`understudy backup create\` creates one.\n`,
    );
  return EXIT_CODES.ok;
}

async function listBackups(archive: Archive): Promise<readonly ListedBackup[]> {
  // A single backup is unfinished until it has a position.
  if ((await archive.readPosition()) === null) return [];
  return (await archive.listBackups()).map(record =>
    toListedBackup(archive.storage.displayName, archive.owner.cluster, record),
  );
}

export function toListedBackup(archive: string, cluster: string, record: BackupRecord): ListedBackup {
  const { pieces: _, ...details } = record;
  return { archive, cluster, ...details };
}

function formatBackupLine({
  id,
  archive,
  endedAtMs,
  bytes,
  basedOn,
  cluster,
  serverVersion,
  timeline,
}: ListedBackup): string {
  const endedAt = new Date(endedAtMs).toISOString().replace('T', ' ').slice(0, 19);
  const kind = basedOn === undefined ? 'full' : 'incremental';
  return `${endedAt} UTC  ${formatBytes(bytes).padStart(9)}  ${kind.padEnd(11)}  ${cluster}, PostgreSQL ${serverVersion}, timeline ${timeline}  ${id}  ${archive}\n`;
}
