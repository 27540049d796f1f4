// Reads and writes the contents of an archive: WAL, timeline histories, base backups and a few JSON records. This
// module defines the object names, and an `ArchiveStorage` stores the objects.
//
// WAL and backup objects are written once. An object's name is derived from its position in the WAL or in the backup,
// so a write can safely be repeated. In contrast, `position.json` is overwritten regularly. That file records the time
// up to which all acknowledged commits are archived.

import { isDeepStrictEqual } from 'node:util';
import {
  type ArchivedBackup,
  type ArchivedHistory,
  type ArchivedPosition,
  type ArchiveListing,
  type ArchiveWriter,
  type ClusterConfiguration,
  CONFIGURATION_PREFIX,
  type ConfigurationObject,
  configurationObjectName,
  findContiguousWalRanges,
  type InPlaceRestoreRecord,
  parseConfigurationNames,
  parseWalObjectName,
  planRecovery,
  type RecoveryPlanResult,
  type RecoverySegment,
  type RecoveryTarget,
  type WalArchiveObject,
  walArchivePrefix,
  walObjectName,
} from '@understudy/core/archive';
import {
  type ClusterState,
  formatLsn,
  type Lsn,
  parseLsn,
  pick,
  type TimelineHistory,
  type WalPositionJson,
  walPositionFromJson,
  walPositionToJson,
} from '@understudy/core/cluster';
import { timelineHistoryFileName, walSegmentStart } from '@understudy/core/wal';
import { freeBuffer, nullIfThrows } from '@understudy/os';
import { parseTimelineHistory } from '@understudy/postgres/formats';
import { compressArchiveObject, decompressArchiveObject } from './compression.ts';
import { parseRecord } from './records.ts';
import { ArchiveError, type ArchiveStorage, listNames, nullIfDamaged, OWNER_FILE } from './storage/storage.ts';
import { findSystemAt, periodObjectName, storageOfSystem } from './systems.ts';

/**
 * Identifies the cluster that owns an archive. This record is the first object written to an archive, and never
 * changes.
 */
export interface ArchivedClusterIdentity {
  readonly schema: 1;
  /**
   * The cluster's ID. It distinguishes a cluster from those that were created from its data, which have the same system
   * identifier but write different WAL on the same timelines.
   */
  readonly id: string;
  readonly cluster: string;
  /** PostgreSQL's system identifier, in decimal. */
  readonly systemId: string;
  readonly segmentBytes: number;
}

/** The metadata of a base backup. This record is written last, so a backup without a record is incomplete. */
export interface BackupRecord {
  readonly schema: 1;
  readonly id: string;
  /** Orders the backups without a clock. */
  readonly sequence: number;
  readonly replaces?: ArchivedBackup['replaces'];
  readonly serverVersion: string;
  readonly timeline: number;
  readonly startLsn: string;
  readonly endLsn: string;
  readonly endedAtMs: number;
  /** The ID of the member that the backup was taken from. */
  readonly from: string;
  /** The superuser for administrators, unless that is `postgres`. A new cluster from this backup logs in with it. */
  readonly superuserRole?: string;
  /** For an incremental backup, the ID of the underlying full backup. */
  readonly basedOn?: string;
  /** The uncompressed size. `storedBytes` is the size in the archive. */
  readonly bytes: number;
  readonly storedBytes: number;
  readonly files: number;
  /** Names of the chunks that hold the concatenated tar archives of the tablespaces and the data directory. */
  readonly pieces: readonly string[];
  /** The offset at which each tablespace's tar archive ends. Absent if there are no tablespaces. */
  readonly tablespaces?: readonly { readonly oid: string; readonly endBytes: number }[];
}

/**
 * The maximum number of attempts to list the archive's objects. A listing is repeated if the archiver may have changed
 * the objects in the meantime.
 */
const MAX_LISTING_ATTEMPTS = 10;

const POSITION_FILE = 'position.json';
const VERIFICATION_FILE = 'proof.json';
const DAMAGE_FILE = 'damage.json';
const STANDALONE_FILE = 'standalone.json';

/** The damage that reading the archive's objects has revealed, and that a listing does not show. */
export interface DamageRecord {
  readonly backupIds: readonly string[];
  readonly walNames: readonly string[];
}

export interface BackupInventory {
  /** In the order in which the backups were taken. */
  readonly records: readonly BackupRecord[];
  /** The backups whose record cannot be parsed. */
  readonly unreadableIds: readonly string[];
  /** The backups that lack a chunk or their manifest. */
  readonly incompleteIds: readonly string[];
  /** See `ArchiveListing.standaloneBackups`. */
  readonly standaloneIds: readonly string[];
}

/** The outcome of the test restores so far. */
export interface TestRestoreRecord {
  /** When one last succeeded, or null if none has. */
  readonly atMs: number | null;
  /** Why the last one failed, if it did. */
  readonly failure?: string;
}

/** An archive of WAL and base backups. docs/operating/backups.md describes the layout. */
export class Archive {
  readonly storage: ArchiveStorage;
  readonly owner: ArchivedClusterIdentity;

  private constructor(storage: ArchiveStorage, owner: ArchivedClusterIdentity) {
    this.storage = requireOwnerRecord(storage);
    this.owner = owner;
  }

  /**
   * Plans the recovery to a target. If the archiver merges partial WAL segments during a listing, the listing can miss
   * both the partial objects and the merged object, which looks like a gap in the WAL. If the plan ends at a gap, this
   * method therefore lists the archive and plans again.
   */
  async planRecovery(target: RecoveryTarget, backupId?: string): Promise<RecoveryPlanResult> {
    for (let attempt = 1; ; attempt += 1) {
      const result = planRecovery(await this.readListing(), target, backupId);
      if (!result.ok || !result.plan.endsAtGap || attempt === MAX_LISTING_ATTEMPTS) return result;
    }
  }

  /**
   * Opens an existing archive, or returns null if the storage has none. After a major upgrade, opens the part that
   * covers `atMs`, by default the newest (see systems.ts). Throws `archive-damaged`.
   */
  static async openIfExists(storage: ArchiveStorage, atMs: number = Number.POSITIVE_INFINITY): Promise<Archive | null> {
    const first = await Archive.#open(storage);
    const systemId = first && (await findSystemAt(storage, atMs));
    if (systemId === null || systemId === first?.owner.systemId) return first;
    return await Archive.#open(storageOfSystem(storage, systemId));
  }

  /**
   * Records that the cluster has been `owner.systemId` since `sinceMs`. Does nothing if that is already recorded, or if
   * the storage does not hold this cluster's archive.
   */
  static async beginSystem(storage: ArchiveStorage, owner: ArchivedClusterIdentity, sinceMs: number): Promise<void> {
    const first = await Archive.#open(storage);
    const name = periodObjectName(sinceMs, owner.systemId);
    if (first?.owner.id !== owner.id || (await storage.read(name).catch(emptyIfDamaged)) !== null) return;
    if (first.owner.systemId !== owner.systemId)
      await storageOfSystem(storage, owner.systemId).create(OWNER_FILE, toJson(owner));
    await storage.create(name, toJson({ since: new Date(sinceMs).toISOString() }));
  }

  static async #open(storage: ArchiveStorage): Promise<Archive | null> {
    const content = await storage.read(OWNER_FILE);
    return content === null
      ? null
      : new Archive(storage, parseRecord<ArchivedClusterIdentity>('owner', OWNER_FILE, content));
  }

  /**
   * Opens this cluster's archive. If none exists and `mayCreate` is true, creates it.
   *
   * `mayCreate` should be false once the archive has existed. The mount point of an unmounted disk looks like an empty
   * directory, and an archive created in that directory would be hidden when the disk is mounted again.
   *
   * @throws `archive-foreign` if the archive belongs to another cluster.
   * @throws `archive-unreachable` if no archive exists and `mayCreate` is false.
   */
  static async openOrCreate(
    storage: ArchiveStorage,
    owner: ArchivedClusterIdentity,
    mayCreate: boolean,
  ): Promise<Archive> {
    if (!(await storage.read(OWNER_FILE))) {
      if (!mayCreate) throw archiveMissingError(storage);
      await storage.create(OWNER_FILE, toJson(owner));
    }
    const found = await Archive.openIfExists(storage);
    if (found && (['id', 'systemId', 'segmentBytes'] as const).every(key => found.owner[key] === owner[key]))
      return found;
    throw new ArchiveError(
      'archive-foreign',
      `${storage.displayName} is the archive of another cluster (${found?.owner.cluster ?? 'unknown'}): choose another location for this one`,
    );
  }

  async readPosition(): Promise<ArchivedPosition | null> {
    const content = await this.storage.read(POSITION_FILE);
    return content === null ? null : positionFromJson(parseRecord<PositionJson>('position', POSITION_FILE, content));
  }

  /** Records how far the archive is complete. */
  async writePosition(position: ArchivedPosition): Promise<void> {
    await this.storage.replace(POSITION_FILE, toJson(positionToJson(position)));
  }

  /** Stores a range of WAL, replacing a damaged copy. Throws `archive-damaged` if the archive has other WAL there. */
  async putWal(range: Omit<WalArchiveObject, 'name'>, content: Buffer): Promise<WalArchiveObject> {
    const compressed = await compressArchiveObject(content);
    const name = `${walObjectName(range, this.owner.segmentBytes)}${compressed.extension}`;
    const object = { ...range, name };
    if (await this.storage.create(name, compressed.content)) return object;
    const stored = await this.readWal(object).catch(nullIfDamaged);
    if (stored === null) await this.storage.replace(name, compressed.content);
    else if (!stored.equals(content))
      throw new ArchiveError('archive-damaged', `${name} is in the archive with different content than on this server`);
    return object;
  }

  /** Throws `archive-missing`, or `archive-damaged` if the object's checksum or length is wrong. */
  async readWal(object: WalArchiveObject): Promise<Buffer> {
    return await unpackWal(object, await this.#readRequired(object.name));
  }

  /**
   * Assembles a full-size WAL segment from its parts, padded with zeros as PostgreSQL expects. A part is an archive
   * object that holds a range of the segment. If the archiver has merged the given parts since they were listed, this
   * method looks up the merged objects, which cover at least the same range. Throws `archive-missing` if the range
   * cannot be found.
   */
  async readSegment({ startLsn, parts, lastPart }: RecoverySegment): Promise<Buffer> {
    const { timeline, endLsn } = lastPart;
    for (let attempt = 1, currentParts = parts; ; attempt += 1) {
      // Never accept less WAL than the original listing had.
      const content =
        (currentParts.at(-1)?.endLsn ?? 0n) >= endLsn ? await this.#assembleSegment(startLsn, currentParts) : null;
      // Never return more either: a restore that found no commit after its target replays all that it gets.
      if (content !== null) return content.fill(0, Number(endLsn - startLsn));
      if (attempt === MAX_LISTING_ATTEMPTS)
        throw new ArchiveError('archive-missing', `${lastPart.name} is missing in ${this.storage.displayName}`);
      const listed = await this.listWal(timeline);
      currentParts = findContiguousWalRanges(
        listed.filter(part => walSegmentStart(part.startLsn, this.owner.segmentBytes) === startLsn),
        startLsn,
      );
    }
  }

  /** Reads the parts into a zero-padded segment. Returns null if a part no longer exists. */
  async #assembleSegment(startLsn: Lsn, parts: readonly WalArchiveObject[]): Promise<Buffer | null> {
    const compressed = await Promise.all(
      parts.map(async object => ({ object, content: await this.storage.read(object.name) })),
    );
    const segment = Buffer.alloc(this.owner.segmentBytes);
    for (const { object, content } of compressed) {
      if (content === null) return null;
      const part = await unpackWal(object, content);
      part.copy(segment, Number(object.startLsn - startLsn));
      freeBuffer(part.buffer);
    }
    return segment;
  }

  /** Lists the complete and partial segments of one timeline, or of all timelines if `timeline` is null. */
  async listWal(timeline: number | null): Promise<readonly WalArchiveObject[]> {
    const names = await listNames(this.storage, timeline === null ? 'wal/' : walArchivePrefix(timeline));
    return names.flatMap(name => parseWalObjectName(name, this.owner.segmentBytes) ?? []);
  }

  /** Stores or repairs a history file. The caller must have checked that the archive is its server's past. */
  async putHistory(timeline: number, text: string): Promise<void> {
    const content = Buffer.from(text, 'latin1');
    if (await this.storage.create(historyObjectName(timeline), content)) return;
    if ((await this.readHistory(timeline, parseTimelineHistory(text))) === null)
      await this.storage.replace(historyObjectName(timeline), content);
  }

  /** Returns a timeline's history file, or null if the file is missing or does not hold the expected history. */
  async readHistory(timeline: number, expected: TimelineHistory): Promise<Buffer | null> {
    const content = await this.storage.read(historyObjectName(timeline)).catch(emptyIfDamaged);
    return isDeepStrictEqual(parseHistory(content), expected) ? content : null;
  }

  async putBackupChunk(
    backupId: string,
    chunkNumber: number,
    content: Buffer,
  ): Promise<{ readonly name: string; readonly bytes: number }> {
    const compressed = await compressArchiveObject(content);
    const name = `base/${backupId}/base.tar.${String(chunkNumber).padStart(6, '0')}${compressed.extension}`;
    await this.#createNew(name, compressed.content);
    return { name, bytes: compressed.content.length };
  }

  async readBackupChunk(name: string): Promise<Buffer> {
    return await decompressArchiveObject(name, await this.#readRequired(name));
  }

  /**
   * Completes a backup by writing its manifest and its record. Throws `archive-missing` if a chunk of the backup is
   * missing.
   */
  async completeBackup(record: BackupRecord, manifest: Buffer): Promise<void> {
    const listed = new Set(await listNames(this.storage, `base/${record.id}/`));
    const missing = record.pieces.find(name => !listed.has(name));
    if (missing !== undefined)
      throw new ArchiveError('archive-missing', `${missing} is missing in ${this.storage.displayName}`);
    const compressed = await compressArchiveObject(manifest);
    await this.#createNew(`base/${record.id}/backup_manifest${compressed.extension}`, compressed.content);
    await this.#createNew(`base/${record.id}/backup.json`, toJson(record));
  }

  async readManifest(id: string): Promise<Buffer> {
    const name = (await listNames(this.storage, `base/${id}/`)).find(objectName =>
      objectName.includes('/backup_manifest.'),
    );
    if (name === undefined) throw new ArchiveError('archive-damaged', `base/${id} has no manifest`);
    return await decompressArchiveObject(name, await this.#readRequired(name));
  }

  /** Returns the readable records, in the order in which the backups were taken. */
  async listBackups(): Promise<readonly BackupRecord[]> {
    return (await this.readBackupInventory()).records;
  }

  async readBackupInventory(): Promise<BackupInventory> {
    const names = await listNames(this.storage, 'base/');
    const records: BackupRecord[] = [];
    const unreadableIds: string[] = [];
    const readRecord = async (name: string): Promise<void> => {
      const content = await this.storage.read(name).catch(emptyIfDamaged);
      // The backup has expired since it was listed.
      if (content === null) return;
      const record = parseBackupRecord(name, content);
      if (record === null) unreadableIds.push(backupIdFromName(name));
      else records.push(record);
    };
    await Promise.all(names.filter(name => name.endsWith('/backup.json')).map(readRecord));
    records.sort((a, b) => a.sequence - b.sequence || a.endedAtMs - b.endedAtMs);
    const listed = new Set(names);
    const withManifest = new Set(names.filter(name => name.includes('/backup_manifest.')).map(backupIdFromName));
    const incomplete = records.filter(
      ({ id, pieces }) => !withManifest.has(id) || pieces.some(name => !listed.has(name)),
    );
    return {
      records,
      unreadableIds: unreadableIds.sort(),
      incompleteIds: incomplete.map(({ id }) => id),
      standaloneIds: names.filter(name => name.endsWith(`/${STANDALONE_FILE}`)).map(backupIdFromName),
    };
  }

  /** Records that the WAL after this backup is deleted on purpose. */
  async markStandalone(id: string): Promise<void> {
    await this.storage.replace(`base/${id}/${STANDALONE_FILE}`, toJson({}));
  }

  /**
   * Removes a backup. The record is removed first, so that a partly removed backup is never mistaken for a complete
   * one.
   */
  async removeBackup(id: string): Promise<void> {
    await this.storage.remove(`base/${id}/backup.json`);
    for (const name of await listNames(this.storage, `base/${id}/`)) await this.storage.remove(name);
  }

  /** Returns the IDs of backups that have objects but no record. */
  async listUnfinishedBackups(): Promise<readonly string[]> {
    const names = await listNames(this.storage, 'base/');
    const complete = new Set(names.filter(name => name.endsWith('/backup.json')).map(backupIdFromName));
    return [...new Set(names.map(backupIdFromName))].filter(id => !complete.has(id));
  }

  async readTestRestoreRecord(): Promise<TestRestoreRecord> {
    return await this.#readReplaceableRecord<TestRestoreRecord>('testRestore', VERIFICATION_FILE, { atMs: null });
  }

  async readDamageRecord(): Promise<DamageRecord> {
    return await this.#readReplaceableRecord<DamageRecord>('damage', DAMAGE_FILE, { backupIds: [], walNames: [] });
  }

  async recordDamage(damage: DamageRecord): Promise<void> {
    await this.storage.replace(DAMAGE_FILE, toJson(damage));
  }

  /** Reads a record that the next check writes again, and whose loss must therefore not stop the archiver. */
  async #readReplaceableRecord<T>(kind: 'testRestore' | 'damage', name: string, empty: T): Promise<T> {
    const record = await this.#readRequired(name)
      .then(content => parseRecord<T>(kind, name, content))
      .catch(nullIfDamaged);
    return { ...empty, ...record };
  }

  async recordTestRestore(record: TestRestoreRecord): Promise<void> {
    await this.storage.replace(VERIFICATION_FILE, toJson(record));
  }

  /** Returns the records of the configuration, oldest first. */
  async listConfigurations(): Promise<readonly ConfigurationObject[]> {
    return parseConfigurationNames(await listNames(this.storage, CONFIGURATION_PREFIX));
  }

  /** Throws `archive-missing` or `archive-damaged`. */
  async readConfiguration(object: ConfigurationObject): Promise<ClusterConfiguration> {
    const name = configurationObjectName(object);
    return parseRecord<ClusterConfiguration>('configuration', name, await this.#readRequired(name));
  }

  async putConfiguration(object: ConfigurationObject, configuration: ClusterConfiguration): Promise<void> {
    await this.storage.replace(configurationObjectName(object), toJson(configuration));
  }

  /** Stores the cluster state in the same format as a member's local copy. */
  async saveStateCopy(state: ClusterState): Promise<void> {
    await this.storage.replace('state-copy.json', toJson(state));
  }

  /**
   * Records that the cluster was restored onto a new timeline. If a failed attempt left a record for the same timeline,
   * that record is overwritten; the failed attempt never used the timeline.
   */
  async recordRestore(restore: InPlaceRestoreRecord): Promise<void> {
    await this.storage.replace(`set-back/${restore.timeline}.json`, toJson(restore));
  }

  async readListing(): Promise<ArchiveListing> {
    // Read the position first, so that the listings below include all WAL up to that position.
    const history = await this.readTimelinesAndPosition();
    const [{ records, standaloneIds }, wal] = await Promise.all([this.readBackupInventory(), this.listWal(null)]);
    const select = (isStandalone: boolean): ArchivedBackup[] =>
      records.filter(({ id }) => standaloneIds.includes(id) === isStandalone).map(toArchivedBackup);
    return { ...history, backups: select(false), standaloneBackups: select(true), wal };
  }

  async readTimelinesAndPosition(): Promise<ArchivedHistory> {
    const position = await this.readPosition();
    const read = async <T>(
      prefix: string,
      parse: (name: string, content: Buffer) => T,
      onError?: typeof emptyIfDamaged,
    ): Promise<readonly T[]> =>
      await Promise.all(
        (await listNames(this.storage, prefix)).map(async name =>
          parse(name, await this.#readRequired(name).catch(onError)),
        ),
      );
    const [files, inPlaceRestores] = await Promise.all([
      read(
        'history/',
        (name, content) => [Number.parseInt(name.slice('history/'.length), 16), parseHistory(content)] as const,
        emptyIfDamaged,
      ),
      read('set-back/', (name, content) => parseRecord<InPlaceRestoreRecord>('restore', name, content)),
    ]);
    const histories = new Map(files.filter(([, history]) => history.length > 0));
    // History files have no checksum. The position repeats those of its own past, and cannot be truncated unnoticed.
    if (position)
      for (const [i, { timeline }] of [...position.history, position].entries())
        if (i > 0 && (timeline === position.timeline || files.some(([id]) => id === timeline)))
          histories.set(timeline, position.history.slice(0, i));
    return { segmentBytes: this.owner.segmentBytes, histories, inPlaceRestores, position };
  }

  async #createNew(name: string, content: Buffer): Promise<void> {
    if (!(await this.storage.create(name, content)))
      throw new ArchiveError('archive-damaged', `${name} is there already`);
  }

  async #readRequired(name: string): Promise<Buffer> {
    const content = await this.storage.read(name);
    if (content === null)
      throw new ArchiveError('archive-missing', `${name} is missing in ${this.storage.displayName}`);
    return content;
  }
}

/**
 * Returns a storage whose writes, listings and reads of absent objects throw `archive-unreachable` while the owner
 * record is missing. The mount point of an unmounted disk looks like an empty directory: objects must not be written to
 * it, and their absence is not damage.
 */
function requireOwnerRecord(storage: ArchiveStorage): ArchiveStorage {
  const assertPresent = async (): Promise<null> => {
    if ((await storage.read(OWNER_FILE)) === null) throw archiveMissingError(storage);
    return null;
  };
  return {
    displayName: storage.displayName,
    flushIntervalMs: storage.flushIntervalMs,
    list: prefix => storage.list(prefix).then(names => assertPresent().then(() => names)),
    listChildren: prefix => storage.listChildren(prefix),
    read: async name => (await storage.read(name)) ?? (await assertPresent()),
    create: (name, content) => assertPresent().then(() => storage.create(name, content)),
    replace: (name, content) => assertPresent().then(() => storage.replace(name, content)),
    remove: name => storage.remove(name),
  };
}

function archiveMissingError({ displayName }: ArchiveStorage): ArchiveError {
  return new ArchiveError(
    'archive-unreachable',
    `${displayName} no longer has an archive. Is its disk mounted? If the archive was deleted, start a new one: restart the cluster with \`--backups-to none\`, and then once more with this location`,
  );
}

/** A rejection handler with which an object that cannot be decrypted is treated like one that cannot be parsed. */
function emptyIfDamaged(error: unknown): Buffer {
  if (error instanceof ArchiveError && error.code === 'archive-damaged') return Buffer.alloc(0);
  throw error;
}

const backupIdFromName = (name: string): string => name.split('/')[1] ?? '';

export function toArchivedBackup({ basedOn, replaces, ...record }: BackupRecord): ArchivedBackup {
  return {
    ...pick(record, 'id', 'timeline', 'endedAtMs'),
    startLsn: parseLsn(record.startLsn),
    endLsn: parseLsn(record.endLsn),
    ...(basedOn && { basedOn }),
    ...(replaces && { replaces }),
  };
}

function parseBackupRecord(name: string, content: Buffer): BackupRecord | null {
  const record = nullIfThrows(() => parseRecord<BackupRecord>('backup', name, content));
  return record && name === `base/${record.id}/backup.json` ? record : null;
}

const historyObjectName = (timeline: number): string => `history/${timelineHistoryFileName(timeline)}`;

/** Returns an empty history for a missing or malformed file. */
function parseHistory(content: Buffer | null): TimelineHistory {
  return nullIfThrows(() => parseTimelineHistory(content?.toString('latin1') ?? '')) ?? [];
}

async function unpackWal({ name, startLsn, endLsn }: WalArchiveObject, compressed: Buffer): Promise<Buffer> {
  const content = await decompressArchiveObject(name, compressed);
  if (BigInt(content.length) === endLsn - startLsn) return content;
  throw new ArchiveError('archive-damaged', `${name} holds ${content.length} bytes instead of ${endLsn - startLsn}`);
}

interface PositionJson extends WalPositionJson {
  readonly atMs: number;
  /** The archive has no gap from this LSN on. This key is stored in `position.json`. */
  readonly sinceLsn: string;
  readonly configuration?: number;
  readonly writer?: ArchiveWriter;
}

const positionToJson = ({ atMs, sinceLsn, configuration, writer, ...position }: ArchivedPosition): PositionJson => ({
  ...walPositionToJson(position),
  atMs,
  sinceLsn: formatLsn(sinceLsn),
  ...(configuration !== undefined && { configuration }),
  ...(writer && { writer }),
});

const positionFromJson = ({ atMs, sinceLsn, configuration, writer, ...position }: PositionJson): ArchivedPosition => ({
  ...walPositionFromJson(position),
  atMs,
  sinceLsn: parseLsn(sinceLsn),
  ...(configuration !== undefined && { configuration }),
  ...(writer && { writer }),
});

function toJson(value: object): Buffer {
  return Buffer.from(`${JSON.stringify(value, null, 2)}\n`);
}
