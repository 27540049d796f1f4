// `understudy backup list`: prints the base backups of an archive, or the single backups in a folder, oldest first.

import type { Archive, BackupRecord } from '@understudy/archive';
import { listRetentions, type Retention, type RetentionPolicy } from '@understudy/core/archive';
import { type ClusterState, DEFAULT_SETTINGS, EXIT_CODES, type ExitCode, formatBytes } from '@understudy/core/cluster';
import { toRetentionPolicy } from '../../../provision/archive-config.ts';
import { translateArchiveErrors } from '../../../provision/origin.ts';
import { withSharedSettings } from '../../../settings/shared.ts';
import type { CommandContext, CommonCliOptions } from '../../context/command-context.ts';
import { displayAddress, openArchives, resolveBackupLocation } from './locations.ts';

export interface BackupListOptions extends CommonCliOptions {
  readonly place?: string;
}

/** A backup as `--json` prints it. `archive` is the directory or bucket to give to `up --from`. */
export type ListedBackup = Omit<BackupRecord, 'pieces'> & { readonly archive: string; readonly cluster: string };

/** An entry of `retention`, which `--json` prints in the order of `backups`. */
export interface BackupRetention {
  readonly id: string;
  /** Empty if the backup is due for deletion. Absent if no cluster's policy applies to it. */
  readonly kept?: readonly Omit<Retention, 'backup'>[];
  /** True if the backup restores only its own moment, because the WAL after it has expired. */
  readonly isStandalone?: true;
}

interface Entry {
  readonly backup: ListedBackup;
  readonly retention: BackupRetention;
}

export async function run(context: CommandContext, options: BackupListOptions): Promise<ExitCode> {
  const location = await resolveBackupLocation(context, options, options.place);
  const entries: Entry[] = [];
  const state = location.isClusterArchive ? location.state : null;
  for (const archive of await openArchives(location))
    entries.push(...(await translateArchiveErrors(archive.storage.displayName, () => listBackups(archive, state))));
  entries.sort((a, b) => a.backup.endedAtMs - b.backup.endedAtMs);
  const json = { backups: entries.map(({ backup }) => backup), retention: entries.map(({ retention }) => retention) };
  if (options.json) context.terminal.out(`${JSON.stringify(json)}\n`);
  else if (entries.length > 0) context.terminal.out(entries.map(formatBackupLine).join(''));
  else
    context.terminal.err(
      `There is no backup in ${displayAddress(location.address)}. \`understudy backup create\` creates one.\n`,
    );
  return EXIT_CODES.ok;
}

async function listBackups(archive: Archive, state: ClusterState | null): Promise<readonly Entry[]> {
  const listing = await archive.readListing();
  // A single backup is unfinished until it has a position.
  if (listing.position === null) return [];
  const { records, incompleteIds, standaloneIds } = await archive.readBackupInventory();
  const damagedIds = [...incompleteIds, ...(await archive.readDamageRecord()).backupIds];
  const policy = await findPolicy(archive, state);
  const retentions = policy && listRetentions({ ...listing, damagedIds }, policy, Date.now());
  return records.map(record => ({
    backup: toListedBackup(archive.storage.displayName, archive.owner.cluster, record),
    retention: {
      id: record.id,
      ...(retentions && { kept: retentions.flatMap(({ backup, ...rest }) => (backup.id === record.id ? rest : [])) }),
      ...(standaloneIds.includes(record.id) && { isStandalone: true }),
    },
  }));
}

/** Returns the policy of the archive's cluster, or null for a single backup or if the archive does not tell. */
async function findPolicy(archive: Archive, state: ClusterState | null): Promise<RetentionPolicy | null> {
  let shared = state?.settings;
  if (state === null) {
    const object = (await archive.listConfigurations()).at(-1);
    // The backups must be listed even if the record is damaged.
    const record = object && (await archive.readConfiguration(object).catch(() => null));
    if (!record?.server) return null;
    shared = { version: 0, values: record.settings, adopted: record.adoptedSettings };
  }
  return toRetentionPolicy(withSharedSettings(DEFAULT_SETTINGS, shared).backups);
}

export function toListedBackup(archive: string, cluster: string, record: BackupRecord): ListedBackup {
  const { pieces: _, ...details } = record;
  return { archive, cluster, ...details };
}

const formatTime = (atMs: number): string => new Date(atMs).toISOString().replace('T', ' ').slice(0, 19);

function formatBackupLine({ backup, retention }: Entry): string {
  const { id, archive, endedAtMs, bytes, basedOn, cluster, serverVersion, timeline } = backup;
  const kind = basedOn === undefined ? 'full' : 'incremental';
  return `${formatTime(endedAtMs)} UTC  ${formatBytes(bytes).padStart(9)}  ${kind.padEnd(11)}  ${cluster}, PostgreSQL ${serverVersion}, timeline ${timeline}  ${id}  ${archive}${describeRetention(retention)}\n`;
}

function describeRetention({ kept, isStandalone }: BackupRetention): string {
  if (kept === undefined) return '';
  if (kept.length === 0) return '  expired';
  const reasons = kept.map(({ reason }) => (reason === 'window' ? 'backups.keep' : reason)).join(', ');
  const until = formatTime(Math.max(...kept.map(({ untilMs }) => untilMs))).slice(0, 16);
  return `  kept at least until ${until} UTC (${reasons}${isStandalone ? '; only its own moment' : ''})`;
}
