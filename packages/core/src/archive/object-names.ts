// The names that Understudy gives to an archive's objects. The storage may be shared with other tools, so an object of
// any other name is never read, changed or deleted.

import { timelineHistoryFileName, toHex8 } from '../wal/index.ts';
import type { ArchivedBackup } from './recovery-plan.ts';

const BACKUP_ID = String.raw`\d{8}T\d{6}\.\d{3}Z(?:-manual)?`;
const HEX8 = '[0-9A-F]{8}';
const COMPRESSED = String.raw`\.(?:gz|zst)`;
const LABEL = String.raw`label\.(\d{1,15})-(\d{1,15})-(${HEX8})-([0-9A-F]{16})-([0-9A-F]{16})`;
const SYSTEM = String.raw`systems/\d{1,20}/`;

const OBJECTS = [
  String.raw`(?:archive|position|proof|damage|revision|state-copy)\.json`,
  String.raw`base/${BACKUP_ID}/(?:(?:base\.tar\.\d{6,}|backup_manifest)${COMPRESSED}|(?:backup|standalone)\.json|${LABEL})`,
  String.raw`wal/(?<timeline>${HEX8})/\k<timeline>[0-9A-F]{16}(?:\.${HEX8}-${HEX8})?${COMPRESSED}`,
  String.raw`history/${HEX8}\.history`,
  String.raw`set-back/\d{1,10}\.json`,
  String.raw`configuration/\d{8,15}-\d{1,15}-${HEX8}-[0-9A-F]{16}\.json`,
  String.raw`periods/\d+-\d+`,
];
const OWN_OBJECT = new RegExp(`^(?:${SYSTEM})?(?:${OBJECTS.join('|')})$`);
const OWN_FOLDER = new RegExp(
  `^(?:${SYSTEM})?(?:(?:base(?:/${BACKUP_ID})?|wal(?:/${HEX8})?|history|set-back|configuration|periods|systems)/)?$`,
);
const LABEL_NAME = new RegExp(`^base/(${BACKUP_ID})/${LABEL}$`);

/** Returns true if Understudy writes objects of this name, which is relative to the top of an archive. */
export const isOwnObjectName = (name: string): boolean => OWN_OBJECT.test(name);

/** Returns true if Understudy writes objects into or below this folder, whose path ends with a slash. */
export const isOwnFolderName = (path: string): boolean => OWN_FOLDER.test(path);

/** Returns the ID in the name of an object below `base/`. */
export const getBackupIdOfObject = (name: string): string => name.split('/')[1]!;

export const backupRecordName = (id: string): string => `base/${id}/backup.json`;

/** This object records that the WAL after the backup was deleted on purpose. */
export const standaloneMarkName = (id: string): string => `base/${id}/standalone.json`;

export const historyObjectName = (timeline: number): string => `history/${timelineHistoryFileName(timeline)}`;

/** This object records the time of the in-place restore that began the timeline. */
export const restoreRecordName = (timeline: number): string => `set-back/${timeline}.json`;

export const isManifestName = (name: string): boolean => name.includes('/backup_manifest.');

/** A backup, and the number that orders the backups without a clock. */
export interface NumberedBackup extends ArchivedBackup {
  readonly sequence: number;
}

const toHex16 = (value: bigint): string => value.toString(16).toUpperCase().padStart(16, '0');

/**
 * Returns the name of a full backup's label. That empty object repeats what the expiry needs of the backup's record,
 * because a name can still be listed when the record is in cold storage or lacks its key.
 */
export function backupLabelName({ id, sequence, endedAtMs, timeline, startLsn, endLsn }: NumberedBackup): string {
  return `base/${id}/label.${sequence}-${Math.ceil(endedAtMs)}-${toHex8(timeline)}-${toHex16(startLsn)}-${toHex16(endLsn)}`;
}

/** Returns null for the name of any object that is not a label. */
export function parseBackupLabelName(name: string): NumberedBackup | null {
  const [, id, sequence, endedAtMs, timeline, startLsn, endLsn] = LABEL_NAME.exec(name) ?? [];
  if (id === undefined) return null;
  return {
    id,
    sequence: Number(sequence),
    endedAtMs: Number(endedAtMs),
    timeline: Number(`0x${timeline}`),
    startLsn: BigInt(`0x${startLsn}`),
    endLsn: BigInt(`0x${endLsn}`),
  };
}
