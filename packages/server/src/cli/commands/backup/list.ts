// `understudy backup list`: prints the base backups of an archive, or the single backups in a folder, oldest first.

import type { Archive, BackupRecord } from '@understudy/archive';
import { type BackupState, getBackupStartMs, listRetentions, type Retention } from '@understudy/core/archive';
import { EXIT_CODES, type ExitCode, formatBytes } from '@understudy/core/cluster';
import { translateArchiveErrors } from '../../../provision/origin.ts';
import type { CommandContext, CommonCliOptions } from '../../context/command-context.ts';
import { type BackupLocation, displayAddress, findPolicy, openArchives, resolveBackupLocation } from './locations.ts';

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

/** `--json` prints this with each of `backups`, and alone in `others` if the backup has no record that can be read. */
interface BackupCondition {
  readonly id: string;
  readonly archive: string;
  readonly state: BackupState;
  /** Absent if the backup is usable. */
  readonly why?: string;
}

interface Entry {
  /** When the backup ended, or else when it began. */
  readonly atMs: number;
  readonly condition: BackupCondition;
  readonly backup: ListedBackup | null;
  readonly retention: BackupRetention;
}

const STATE_LABELS = {
  usable: '',
  unfinished: '  UNFINISHED',
  damaged: '  DAMAGED',
  cold: '  IN COLD STORAGE',
  'key-missing': '  NEEDS A KEY THAT IS MISSING',
} as const;

/** Throws `archive-unusable` or `archive-key` if no archive at the place can be opened. */
export async function run(context: CommandContext, options: BackupListOptions): Promise<ExitCode> {
  const location = await resolveBackupLocation(context, options, options.place);
  const { archives, failures } = await openArchives(location);
  const entries: Entry[] = [];
  const allFailures = [...failures];
  for (const archive of archives)
    await translateArchiveErrors(archive.storage.displayName, () => listBackups(archive, location)).then(
      found => entries.push(...found),
      (error: Error) => allFailures.push(error),
    );
  if (entries.length === 0 && allFailures[0]) throw allFailures[0];
  for (const { message } of allFailures) context.terminal.err(`${message}\n`);
  entries.sort((a, b) => a.atMs - b.atMs);
  const recorded = entries.filter(({ backup }) => backup !== null);
  const json = {
    backups: recorded.map(({ backup, condition }) => ({ ...backup, ...condition })),
    retention: recorded.map(({ retention }) => retention),
    others: entries.filter(({ backup }) => backup === null).map(({ condition }) => condition),
  };
  if (options.json) context.terminal.out(`${JSON.stringify(json)}\n`);
  else if (entries.length > 0) context.terminal.out(entries.map(formatBackupLine).join(''));
  else
    context.terminal.err(
      `There is no backup in ${displayAddress(location.address)}. \`understudy backup create\` creates one.\n`,
    );
  return EXIT_CODES.ok;
}

async function listBackups(archive: Archive, location: BackupLocation): Promise<readonly Entry[]> {
  const { entries, listing, records } = await archive.readInventory();
  const policy = await findPolicy(archive, location);
  const retentions = policy && listRetentions(listing, policy, Date.now());
  const { displayName } = archive.storage;
  return entries.map(({ id, trouble, backup, isStandalone }): Entry => {
    // A single backup gets its position last.
    const record = listing.position === null && trouble ? undefined : records.get(id);
    const kept = backup && retentions?.flatMap(({ backup: each, ...rest }) => (each.id === id ? rest : []));
    return {
      atMs: backup?.endedAtMs ?? (getBackupStartMs(id) || 0),
      condition: { id, archive: displayName, state: 'usable', ...trouble },
      backup: record ? toListedBackup(displayName, archive.owner.cluster, record) : null,
      retention: { id, ...(kept && { kept }), ...(isStandalone && { isStandalone }) },
    };
  });
}

export function toListedBackup(archive: string, cluster: string, record: BackupRecord): ListedBackup {
  const { pieces: _, ...details } = record;
  return { archive, cluster, ...details };
}

const formatTime = (atMs: number): string => new Date(atMs).toISOString().replace('T', ' ').slice(0, 19);

function formatBackupLine({ atMs, condition, backup, retention }: Entry): string {
  const { id, archive, state, why } = condition;
  const kind = backup?.basedOn === undefined ? 'full' : 'incremental';
  const details = backup
    ? `${formatBytes(backup.bytes).padStart(9)}  ${kind.padEnd(11)}  ${backup.cluster}, PostgreSQL ${backup.serverVersion}, timeline ${backup.timeline}  `
    : '';
  const trouble = why === undefined ? '' : `${STATE_LABELS[state]}${why.slice(why.indexOf(':'))}`;
  return `${formatTime(atMs)} UTC  ${details}${id}  ${archive}${describeRetention(retention)}${trouble}\n`;
}

function describeRetention({ kept, isStandalone }: BackupRetention): string {
  if (kept === undefined) return '';
  if (kept.length === 0) return '  expired';
  const reasons = kept.map(({ reason }) => (reason === 'window' ? 'backups.keep' : reason)).join(', ');
  const until = formatTime(Math.max(...kept.map(({ untilMs }) => untilMs))).slice(0, 16);
  return `  kept at least until ${until} UTC (${reasons}${isStandalone ? '; only its own moment' : ''})`;
}
