// Schedules the archive's periodic work: base backups, test restores and the removal of expired objects.

import { type EventKind, formatBytes, type MemberId } from '@understudy/core/cluster';
import { type ArchivedPosition, chooseBase, findExpired, isBackupDue, isUsable } from '@understudy/core/archive';
import type { Endpoint } from '../postgres/connection.ts';
import { type Archive, type BackupRecord, toBackup } from './archive.ts';
import { inWords } from '../postgres/errors.ts';
import { takeBaseBackup } from './base-backup-taker.ts';
import type { ArchivedServer, ArchivedServers } from './messages.ts';

/** How often the schedule is checked, and thus how soon a failed backup is retried. */
const ROUND_MS = 60_000;

/** How often expired objects are removed. This lists the whole archive. */
const CLEAN_UP_MS = 3_600_000;
/** The cleanup interval while the archive is full. */
const MAKE_ROOM_MS = 10_000;
/** An identical failure is reported again after this time. */
const TELL_AGAIN_MS = 3_600_000;
/** Delay before a failed test restore is retried. */
const PROOF_RETRY_MS = 3_600_000;

export interface BackupKeeperOptions {
  readonly everyMs: number;
  readonly keepMs: number;
  readonly proveMs: number;
  /** Restores the latest state into a temporary directory. Throws if that fails. */
  readonly prove: (archive: Archive) => Promise<void>;
  readonly endpoint: (server: ArchivedServer) => Endpoint;
  readonly tell: (kind: EventKind, member: MemberId | null, message: string) => void;
}

/** Takes base backups when they are due, verifies them periodically by a test restore, and removes what is past the retention period. */
export class BackupKeeper {
  readonly #options: BackupKeeperOptions;
  readonly #stop = new AbortController();
  #records: readonly BackupRecord[] = [];
  #provenAtMs: number | null = null;
  #underWay: Promise<void> | null = null;
  #lookedAtMs = Number.NEGATIVE_INFINITY;
  #cleanedAtMs = Number.NEGATIVE_INFINITY;
  #nextProofMs = Number.NEGATIVE_INFINITY;
  #hasFailedProof = false;
  #told = { message: '', atMs: 0 };

  constructor(options: BackupKeeperOptions) {
    this.#options = options;
  }

  /** The backups in the archive, oldest first. */
  get records(): readonly BackupRecord[] {
    return this.#records;
  }

  /** When a test restore last succeeded, or null if none has. */
  get provenAtMs(): number | null {
    return this.#provenAtMs;
  }

  /** Starts the tasks that are due in the background, one at a time. Must be called periodically. */
  look(archive: Archive, position: ArchivedPosition, servers: ArchivedServers): void {
    if (this.#underWay !== null || this.#stop.signal.aborted || performance.now() - this.#lookedAtMs < ROUND_MS) return;
    this.#lookedAtMs = performance.now();
    this.#underWay = this.#round(archive, position, servers)
      .catch((error: Error) => this.#tellFailure(`The base backup for the archive failed: ${error.message}.`))
      .finally(() => {
        this.#underWay = null;
      });
  }

  /** Removes expired objects ahead of schedule. Called when the archive is full. */
  async makeRoom(archive: Archive): Promise<void> {
    if (this.#underWay !== null || performance.now() - this.#cleanedAtMs < MAKE_ROOM_MS) return;
    await this.lookOnly(archive);
    await this.#cleanUp(archive);
  }

  /** Reloads the list of backups and the time of the last test restore. */
  async lookOnly(archive: Archive): Promise<void> {
    this.#records = await archive.backups();
    this.#provenAtMs = await archive.provenAtMs();
  }

  async stop(): Promise<void> {
    this.#stop.abort();
    await this.#underWay;
  }

  async #round(archive: Archive, position: ArchivedPosition, servers: ArchivedServers): Promise<void> {
    await this.lookOnly(archive);
    const isChainDoubtful = this.#hasFailedProof && this.#records.at(-1)?.basedOn !== undefined;
    const isDue = isChainDoubtful || isBackupDue(this.#records.map(toBackup), position, this.#options.everyMs, Date.now());
    // Clean up before a backup to free space for it, and afterwards because it makes older backups expire.
    if (isDue || performance.now() - this.#cleanedAtMs >= CLEAN_UP_MS) await this.#cleanUp(archive);
    if (isDue) {
      await this.#take(archive, position, servers);
      await this.#cleanUp(archive);
    }
    // Do not verify in the same run as a backup, because a new cluster is busy enough.
    const isProofDue = Date.now() - (this.#provenAtMs ?? 0) >= this.#options.proveMs && performance.now() >= this.#nextProofMs;
    if (!isDue && isProofDue) await this.#prove(archive);
  }

  async #prove(archive: Archive): Promise<void> {
    const { tell, prove } = this.#options;
    try {
      await prove(archive);
      await archive.noteProof(Date.now());
      this.#provenAtMs = Date.now();
      this.#hasFailedProof = false;
      tell('backup-proven', null, 'A test restore of the archive succeeded: PostgreSQL replayed all WAL and opened the database.');
    } catch (error) {
      tell('backup-unproven', null, `A test restore of the archive failed: ${inWords(error as Error)}.`);
      this.#hasFailedProof = true;
      // A test restore copies all data, so it is not retried every minute.
      this.#nextProofMs = performance.now() + PROOF_RETRY_MS;
    }
  }

  /** Takes a backup from a replica, which has less load. Falls back to the primary if there is no replica or its backup ends before the archived WAL begins. Falls back to a full backup if an incremental one is refused, as it is by a server that was cloned or rewound since the last full backup. */
  async #take(archive: Archive, position: ArchivedPosition, { primary, replicas }: ArchivedServers): Promise<void> {
    const sources = [...replicas.slice(0, 1), ...(primary ? [primary] : [])];
    const sized = this.#records.map(record => ({ ...toBackup(record), bytes: record.bytes }));
    // Never base an incremental backup on one that failed its test restore.
    const full = this.#hasFailedProof ? null : chooseBase(sized, position, this.#options.keepMs, Date.now());
    const attempts = [...new Set([full, null])].flatMap(base => sources.map(server => ({ server, base })));
    for (const [i, { server, base }] of attempts.entries()) {
      try {
        const record = await takeBaseBackup(archive, { id: server.id, endpoint: this.#options.endpoint(server) }, this.#stop.signal, base);
        if (!isUsable(toBackup(record), position)) {
          await archive.removeBackup(record.id);
          throw new Error(`${server.id} is behind the beginning of the archive`);
        }
        this.#records = await archive.backups();
        const size = `${formatBytes(record.bytes)}, ${formatBytes(record.storedBytes)} in the archive`;
        this.#options.tell(
          'backup-taken',
          server.id,
          `${record.basedOn ? 'An incremental' : 'A base'} backup of ${server.id} was added to the archive, and every file was checked: ${size}.`,
        );
        return;
      } catch (error) {
        if (i === attempts.length - 1 || this.#stop.signal.aborted) throw error;
      }
    }
  }

  #tellFailure(message: string): void {
    const now = performance.now();
    const isKnown = this.#told.message === message && now - this.#told.atMs < TELL_AGAIN_MS;
    if (this.#stop.signal.aborted || isKnown) return;
    this.#told = { message, atMs: now };
    this.#options.tell('backup-failed', null, message);
  }

  async #cleanUp(archive: Archive): Promise<void> {
    this.#cleanedAtMs = performance.now();
    const backups = this.#records.map(toBackup);
    const wal = await archive.listWal(null);
    const expired = findExpired({ backups, wal, segmentBytes: archive.owner.segmentBytes }, this.#options.keepMs, Date.now());
    for (const { id } of expired.backups) await archive.removeBackup(id);
    for (const { name } of expired.wal) await archive.place.remove(name);
    for (const id of await archive.unfinishedBackups()) await archive.removeBackup(id);
    if (expired.backups.length > 0) this.#records = await archive.backups();
  }
}
