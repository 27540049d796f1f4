// Gives each base backup of an archive its state. The list of backups, checks, the expiry, restores and the status all
// start from this inventory, so that they agree on what can be restored.

import { type Lsn, maxLsn } from '../cluster/index.ts';
import { walSegmentStart } from '../wal/index.ts';
import { findIntactWalStart } from './intact-wal.ts';
import {
  backupRecordName,
  isManifestName,
  type NumberedBackup,
  parseBackupLabelName,
  restoreRecordName,
  standaloneMarkName,
} from './object-names.ts';
import {
  type ArchivedBackup,
  type ArchiveListing,
  type BackupTrouble,
  collectOwnSegments,
  collectSegments,
  findWalEnd,
  isBackupOnTimelineHistory,
  listTimelines,
} from './recovery-plan.ts';
import type { ArchivedHistory } from './same-history.ts';
import type { WalArchiveObject } from './wal-names.ts';

/** The objects of one base backup. */
export interface BackupFolder {
  readonly id: string;
  readonly names: readonly string[];
  /** Null if the record is missing or cannot be read. `pieces` are the names of the backup's chunks. */
  readonly record: (NumberedBackup & { readonly pieces: readonly string[] }) | null;
}

/** Why an object that is listed cannot be read. `why` is a clause that names the object. */
export interface ObjectFault {
  readonly state: Exclude<BackupTrouble['state'], 'unfinished'>;
  readonly why: string;
}

/** The result of listing an archive, and of reading its small objects. */
export interface ArchiveSurvey extends ArchivedHistory {
  readonly folders: readonly BackupFolder[];
  readonly wal: readonly WalArchiveObject[];
  /** By object name. */
  readonly faults: ReadonlyMap<string, ObjectFault>;
  /** The backups in whose content a full check has found damage. */
  readonly damagedIds: readonly string[];
}

export interface InventoryEntry {
  readonly id: string;
  /** Null if the backup is usable. */
  readonly trouble: BackupTrouble | null;
  /** Null if neither a record nor a label gives the backup's time and position. */
  readonly backup: NumberedBackup | null;
  readonly isStandalone: boolean;
  readonly hasLabel: boolean;
}

export interface Inventory {
  /** The backups in the order in which they were taken, followed by those whose place in that order is not known. */
  readonly entries: readonly InventoryEntry[];
  readonly listing: ArchiveListing;
  /** From this LSN on, the WAL can be read up to the archive's position. */
  readonly readableSinceLsn: Lsn;
  /** The WAL of the listing that is not known to be unreadable. */
  readonly readableWal: readonly WalArchiveObject[];
  /** The last in-place restore before which some moments cannot be restored, with the reason as a clause. */
  readonly brokenRestore: { readonly timeline: number; readonly why: string } | null;
}

/** If several apply, the one that is hardest to remedy counts. */
const FAULT_STATES = ['damaged', 'key-missing', 'cold'] as const;

const STATE_PHRASES = {
  unfinished: 'is unfinished',
  damaged: 'is damaged',
  'key-missing': 'needs a key that is missing',
  cold: 'is in cold storage',
} as const;

/** Returns the trouble of the backup `id`, with `cause` as its evidence. */
export function createBackupTrouble(id: string, state: BackupTrouble['state'], cause: string): BackupTrouble {
  return { state, why: `the base backup ${id} ${STATE_PHRASES[state]}: ${cause}` };
}

export function takeInventory(survey: ArchiveSurvey): Inventory {
  const { folders, faults, damagedIds: _, ...contents } = survey;
  const ownEntries = new Map(folders.map(folder => [folder.id, inspectFolder(folder, survey)]));
  const entries = [...ownEntries.values()]
    .map((entry): InventoryEntry => {
      const { id, backup } = entry;
      const trouble = entry.trouble ?? findTroubleOfFullBackup(id, backup?.basedOn, ownEntries);
      return { ...entry, trouble, backup: backup && { ...backup, ...(trouble && { trouble }) } };
    })
    .sort(compareEntries);
  const select = (isStandalone: boolean): readonly ArchivedBackup[] =>
    entries.flatMap(entry => (entry.isStandalone === isStandalone && entry.backup) || []);
  const { position, wal, segmentBytes } = survey;
  const readableWal = wal.filter(({ name }) => !faults.has(name));
  const listing = { ...contents, backups: select(false), standaloneBackups: select(true) };
  const readableSinceLsn = position
    ? maxLsn(position.sinceLsn, findIntactWalStart(readableWal, position, segmentBytes))
    : 0n;
  const brokenRestore = findBrokenRestore(listing, readableWal, readableSinceLsn);
  return { entries, listing, readableSinceLsn, readableWal, brokenRestore };
}

/** The moments before an in-place restore need its record, and the WAL of the history that it has abandoned. */
function findBrokenRestore(
  listing: ArchiveListing,
  readableWal: readonly WalArchiveObject[],
  sinceLsn: Lsn,
): Inventory['brokenRestore'] {
  const restores = listing.inPlaceRestores.filter(({ timeline }) => timeline <= (listing.position?.timeline ?? 0));
  for (const { timeline, atMs } of restores.sort((a, b) => b.timeline - a.timeline)) {
    if (atMs === null) return { timeline, why: `${restoreRecordName(timeline)} cannot be read` };
    const abandoned = Math.max(...listTimelines(listing).filter(each => each < timeline));
    const backup = listing.backups.find(
      each => !each.trouble && each.startLsn >= sinceLsn && isBackupOnTimelineHistory(listing, each, abandoned),
    );
    if (backup === undefined) continue;
    const listed = collectSegments(listing, backup, abandoned);
    const readable = collectSegments({ ...listing, wal: readableWal }, backup, abandoned);
    if (listed.endsAtGap || readable.segments.length === 0 || findWalEnd(readable) < findWalEnd(listed))
      return {
        timeline,
        why: `WAL from before the restore that began timeline ${timeline} is missing or cannot be read`,
      };
  }
  return null;
}

function compareEntries(a: InventoryEntry, b: InventoryEntry): number {
  if (a.backup && b.backup) return a.backup.sequence - b.backup.sequence || a.backup.endedAtMs - b.backup.endedAtMs;
  return Number(!a.backup) - Number(!b.backup) || (a.id < b.id ? -1 : 1);
}

function inspectFolder(folder: BackupFolder, survey: ArchiveSurvey): InventoryEntry {
  const { id, names, record } = folder;
  const label = names.map(parseBackupLabelName).find(Boolean) ?? null;
  const { pieces: _, ...recorded } = record ?? { pieces: [] };
  const backup = 'id' in recorded ? recorded : label;
  const cause = findCause(folder, backup, survey);
  return {
    id,
    trouble: cause && createBackupTrouble(id, cause.state, cause.why),
    backup,
    isStandalone: names.includes(standaloneMarkName(id)),
    hasLabel: label !== null,
  };
}

function findCause(
  { id, names, record }: BackupFolder,
  backup: ArchivedBackup | null,
  survey: ArchiveSurvey,
): BackupTrouble | null {
  const listed = new Set(names);
  const recordName = backupRecordName(id);
  // The label and the mark are written after the record. An interrupted deletion leaves neither beside a manifest.
  const wasComplete = backup !== null || (listed.has(standaloneMarkName(id)) && names.some(isManifestName));
  if (!wasComplete && !listed.has(recordName)) return { state: 'unfinished', why: 'it has no backup.json' };
  const needed = [recordName, ...(record?.pieces ?? [])];
  const missing = needed.find(name => !listed.has(name));
  if (missing !== undefined) return { state: 'damaged', why: `${missing} is missing` };
  const manifest = names.find(isManifestName);
  if (manifest === undefined) return { state: 'damaged', why: 'it has no manifest' };
  if (survey.damagedIds.includes(id)) return { state: 'damaged', why: 'a check has found that' };

  const segments = backup && collectOwnSegments(survey, backup);
  if (backup && !segments) {
    const { position } = survey;
    const isAhead = position === null || (backup.timeline >= position.timeline && backup.endLsn > position.lsn);
    return isAhead
      ? { state: 'unfinished', why: 'its WAL has not reached the archive' }
      : { state: 'damaged', why: 'WAL from its time is missing' };
  }
  const walNames = segments?.flatMap(({ parts }) => parts.map(({ name }) => name)) ?? [];
  const faults = [...needed, manifest, ...walNames].flatMap(name => survey.faults.get(name) ?? []);
  return FAULT_STATES.map(state => faults.find(fault => fault.state === state)).find(Boolean) ?? null;
}

function findTroubleOfFullBackup(
  id: string,
  basedOn: string | undefined,
  entries: ReadonlyMap<string, InventoryEntry>,
): BackupTrouble | null {
  if (basedOn === undefined) return null;
  const trouble = entries.get(basedOn)?.trouble;
  if (trouble === null) return null;
  const state = trouble === undefined || trouble.state === 'unfinished' ? 'damaged' : trouble.state;
  return createBackupTrouble(
    id,
    state,
    `it depends on ${basedOn}, which ${trouble ? STATE_PHRASES[state] : 'is missing'}`,
  );
}

/**
 * Returns the objects that tell which keys an archive needs. The key file can change at any time, and differ between
 * machines, so these are the first and last objects of each backup and of each timeline.
 */
export function listKeySamples(
  folders: readonly BackupFolder[],
  wal: readonly WalArchiveObject[],
  segmentBytes: number,
): ReadonlySet<string> {
  const starts = new Set(folders.map(({ record }) => record && walSegmentStart(record.startLsn, segmentBytes)));
  const timelines = Map.groupBy(
    wal.toSorted((a, b) => Number(a.startLsn - b.startLsn)),
    ({ timeline }) => timeline,
  );
  const walSamples = [
    ...wal.filter(({ startLsn }) => starts.has(startLsn)),
    ...timelines.values().flatMap(objects => [objects[0]!, objects.at(-1)!]),
  ];
  return new Set([
    ...folders.flatMap(({ record, names }) =>
      record ? [...record.pieces.slice(0, 1), ...names.filter(isManifestName)] : [],
    ),
    ...walSamples.map(({ name }) => name),
  ]);
}
