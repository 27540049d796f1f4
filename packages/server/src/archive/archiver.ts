// The archiver's main loops. On the primary's machine it streams WAL into the archive and triggers base backups. On
// every machine it advances the local servers' archive slots, so that they release WAL once it is archived.

import type { ArchivedPosition, ArchiveStatus } from '@understudy/core/archive';
import { type EventKind, formatLsn, type Lsn, lagBytes, type MemberId } from '@understudy/core/cluster';
import { ARCHIVE_SLOT } from '@understudy/core/failover';
import { type Endpoint, withConnection } from '../postgres/client/connection.ts';
import { superuserLogin } from '../postgres/client/credentials.ts';
import { REPLICATION_ROLE } from '../postgres/config/settings.ts';
import { advanceSlot } from '../postgres/instance/slots.ts';
import { Archive } from './archive.ts';
import { BackupScheduler } from './backup-scheduler.ts';
import type { ArchiverOptions, ArchiverServer, ArchiverTopology, MessageFromArchiver } from './messages.ts';
import { ArchiveError, type ArchiveStorage } from './storage/storage.ts';
import { verifyRestore } from './verify-restore.ts';
import { abortableSleep, archiveWal, queryWalInfo } from './wal-session.ts';

/** How often the archive slots are advanced. */
const SLOTS_INTERVAL_MS = 10_000;
/** Without new WAL, the time up to which the archive is complete is still updated this often. */
const IDLE_POSITION_INTERVAL_MS = 5000;
const MIN_BACKOFF_MS = 250;
const MAX_BACKOFF_MS = 10_000;
/** A storage failure raises an alarm after the first of these times. A failure of the server gets the longer time, because the agent already reports it. */
const STORAGE_ALARM_AFTER_MS = 20_000;
const SERVER_ALARM_AFTER_MS = 300_000;
const SERVER_TIMEOUT_MS = 5000;

/**
 * Maintains one cluster's archive: streams WAL from the current primary, takes base backups, and applies the retention
 * period.
 */
export class Archiver {
  readonly #options: ArchiverOptions;
  readonly #storage: ArchiveStorage;
  readonly #send: (message: MessageFromArchiver) => void;
  readonly #backups: BackupScheduler;
  readonly #stopped = new AbortController();
  #servers: ArchiverTopology;
  /** Aborted when the primary changes, which ends the current stream or backoff. */
  #attempt = new AbortController();
  #running: Promise<unknown> = Promise.resolve();
  /** Whether the archive may be created if it does not exist. */
  #mayCreate: boolean;
  #position: ArchivedPosition | null = null;
  #positionSavedAtMs = Number.NEGATIVE_INFINITY;
  #savedState: ArchiverTopology['state'];
  #behindBytes: number | null = null;
  #failure: { readonly why: string; readonly sinceMs: number; readonly isReported: boolean } | null = null;

  constructor(
    options: ArchiverOptions,
    storage: ArchiveStorage,
    servers: ArchiverTopology,
    send: (message: MessageFromArchiver) => void,
  ) {
    this.#options = options;
    this.#storage = storage;
    this.#servers = servers;
    this.#send = send;
    this.#mayCreate = options.isNew;
    const { backupIntervalMs, retentionMs, verifyIntervalMs, verifyOptions, credentials } = options;
    this.#backups = new BackupScheduler({
      backupIntervalMs,
      retentionMs,
      verifyIntervalMs,
      verify: archive => verifyRestore(archive, credentials, verifyOptions),
      endpoint: server => this.#endpoint(server),
      emit: this.#emit.bind(this),
    });
  }

  /** Updates the list of servers, and reconnects if the primary has changed. */
  updateServers(servers: ArchiverTopology): void {
    const before = this.#servers.primary;
    this.#servers = servers;
    if (before?.id !== servers.primary?.id || before?.port !== servers.primary?.port) this.#attempt.abort();
  }

  /** Runs until `stop` is called. */
  async run(): Promise<void> {
    this.#running = Promise.all([this.#archiveLoop(), this.#slotLoop()]);
    await this.#running;
  }

  async #archiveLoop(): Promise<void> {
    for (let retryMs = MIN_BACKOFF_MS; !this.#stopped.signal.aborted; retryMs = Math.min(retryMs * 2, MAX_BACKOFF_MS)) {
      this.#attempt = new AbortController();
      const signal = AbortSignal.any([this.#attempt.signal, this.#stopped.signal]);
      const startMs = performance.now();
      try {
        if (this.#localPrimary) await this.#archive(this.#localPrimary, signal);
      } catch (error) {
        if (!signal.aborted) this.#recordFailure(error as Error);
      }
      if (performance.now() - startMs > MAX_BACKOFF_MS || this.#attempt.signal.aborted) retryMs = MIN_BACKOFF_MS;
      await abortableSleep(retryMs, signal).catch(() => undefined);
    }
  }

  /** The primary if it runs on this machine, in which case this archiver is responsible for its WAL. */
  get #localPrimary(): ArchiverServer | null {
    return this.#servers.primary?.isLocal ? this.#servers.primary : null;
  }

  /** Archives the WAL that has already been received, then stops. */
  async stop(): Promise<void> {
    this.#stopped.abort();
    await this.#backups.stop();
    await this.#running;
  }

  async #archive(primary: ArchiverServer, signal: AbortSignal): Promise<void> {
    const endpoint = this.#endpoint(primary);
    const wal = await withConnection(endpoint, { timeoutMs: SERVER_TIMEOUT_MS, signal }, queryWalInfo);
    const { archiveId: id, cluster } = this.#options;
    const owner = { schema: 1, id, cluster, systemId: wal.systemId, segmentBytes: wal.segmentBytes } as const;
    const archive = await Archive.claim(this.#storage, owner, this.#mayCreate);
    this.#mayCreate = false;
    if (wal.historyText !== null) await archive.putHistory(wal.timeline, wal.historyText);
    // Read the position again, because another machine may have continued the archive meanwhile.
    const archived = await archive.position();
    const onPosition = (position: ArchivedPosition, serverLsn: Lsn): Promise<void> =>
      this.#recordProgress(archive, position, serverLsn);
    try {
      await archiveWal({ archive, endpoint, wal, archived, signal, onPosition });
    } catch (error) {
      if (error instanceof ArchiveError && error.code === 'archive-gap') await this.#restartAfterGap(archive, wal);
      if (error instanceof ArchiveError && error.code === 'archive-full')
        await this.#backups.freeSpace(archive).catch(() => undefined);
      throw error;
    }
  }

  /** Resumes archiving at the server's current position, after the server has removed WAL that was not archived yet. WAL after the gap is only usable with a new base backup, so the scheduler will take one. */
  async #restartAfterGap(
    archive: Archive,
    { timeline, lsn, history }: Awaited<ReturnType<typeof queryWalInfo>>,
  ): Promise<void> {
    this.#emit(
      'archive-gap',
      null,
      `WAL was removed before it was archived. You cannot go back to moments between ${this.#formatNewestPosition()} and the next base backup.`,
    );
    this.#position = { timeline, lsn, history, atMs: this.#position?.atMs ?? 0, sinceLsn: lsn };
    await archive.setPosition(this.#position);
  }

  /**
   * Handles newly archived WAL. The status shows only the position that is saved in the archive, so it never offers a
   * recovery target that the archive does not confirm.
   */
  async #recordProgress(archive: Archive, position: ArchivedPosition, serverLsn: Lsn): Promise<void> {
    const isNew = position.lsn !== this.#position?.lsn || position.timeline !== this.#position.timeline;
    const now = performance.now();
    this.#behindBytes = lagBytes(serverLsn, position.lsn);
    if (isNew || now - this.#positionSavedAtMs >= IDLE_POSITION_INTERVAL_MS) {
      await archive.setPosition(position);
      this.#position = position;
      this.#positionSavedAtMs = now;
    }
    const { state } = this.#servers;
    if (state && state !== this.#savedState) await archive.saveStateCopy(state);
    this.#savedState = state;
    this.#recordSuccess();
    this.#backups.runIfDue(archive, position, this.#servers);
    this.#sendStatus();
  }

  /**
   * Advances the local slots to the archived position, whichever machine does the archiving. The agents create these
   * slots, and drop them when archiving is turned off.
   */
  async #slotLoop(): Promise<void> {
    while (!this.#stopped.signal.aborted) {
      await abortableSleep(SLOTS_INTERVAL_MS, this.#stopped.signal).catch(() => undefined);
      if (this.#stopped.signal.aborted) return;
      if (this.#localPrimary === null) await this.#refreshFromArchive();
      if (this.#position !== null) await this.#advanceSlots(this.#position);
    }
  }

  /** Reads the progress that other machines have made. */
  async #refreshFromArchive(): Promise<void> {
    try {
      const archive = await Archive.find(this.#storage);
      this.#position = (await archive?.position()) ?? null;
      if (archive) await this.#backups.refresh(archive);
      this.#recordSuccess();
      this.#sendStatus();
    } catch (error) {
      this.#recordFailure(error as Error);
    }
  }

  /** Advances the archive slots of the local servers to the archived position. An unreachable server is skipped, and retains its WAL a while longer. A server on a different timeline than the archive is skipped too: the same LSN refers to different WAL there, which may not be archived yet. This happens after a point-in-time restore, when the archive's LSN is ahead of the server's. */
  async #advanceSlots({ timeline, lsn }: ArchivedPosition): Promise<void> {
    const { primary, replicas } = this.#servers;
    const servers = (primary ? [primary, ...replicas] : replicas).filter(({ isLocal }) => isLocal);
    await Promise.allSettled(
      servers.map(server =>
        withConnection(this.#endpoint(server), { timeoutMs: SERVER_TIMEOUT_MS }, async connection => {
          const [system] = await connection.query('IDENTIFY_SYSTEM');
          if (Number(system?.[0]?.['timeline']) === timeline) await advanceSlot(connection, ARCHIVE_SLOT, lsn);
        }),
      ),
    );
  }

  #recordFailure(error: Error): void {
    const { message } = error;
    const alarmAfterMs = error instanceof ArchiveError ? STORAGE_ALARM_AFTER_MS : SERVER_ALARM_AFTER_MS;
    const now = performance.now();
    const { sinceMs, isReported } = this.#failure ?? { sinceMs: now, isReported: false };
    const isAlarm = !isReported && now - sinceMs >= alarmAfterMs;
    this.#failure = { why: message, sinceMs, isReported: isReported || isAlarm };
    if (isAlarm) {
      const held = 'The servers keep their WAL until it is archived, up to max_slot_wal_keep_size';
      this.#emit(
        'archive-failing',
        null,
        `WAL cannot be archived to ${this.#storage.displayName}: ${message}. ${held}.`,
      );
    }
    this.#sendStatus();
  }

  #recordSuccess(): void {
    if (this.#failure?.isReported)
      this.#emit(
        'archive-recovered',
        null,
        `WAL is archived to ${this.#storage.displayName} again. Nothing is missing.`,
      );
    this.#failure = null;
  }

  #formatNewestPosition(): string {
    return this.#position
      ? `${new Date(this.#position.atMs).toISOString()} (${formatLsn(this.#position.lsn)})`
      : 'the last one archived';
  }

  #endpoint({ host, port, isLocal }: ArchiverServer): Endpoint {
    const { credentials, tls } = this.#options;
    return isLocal
      ? { host, port, ...superuserLogin(credentials) }
      : { host, port, user: REPLICATION_ROLE, password: credentials.replication, tls };
  }

  #emit(kind: EventKind, member: MemberId | null, message: string): void {
    this.#send({ kind: 'event', event: { atMs: Date.now(), kind, member, term: null, message, inputs: {} } });
  }

  #sendStatus(): void {
    const { records } = this.#backups;
    const status: ArchiveStatus = {
      to: this.#storage.displayName,
      state: this.#failure ? 'failing' : this.#position ? 'archiving' : 'starting',
      why: this.#failure?.why ?? null,
      oldestAtMs: records[0]?.endedAtMs ?? null,
      newestAtMs: this.#position?.atMs ?? null,
      newestLsn: this.#position ? formatLsn(this.#position.lsn) : null,
      behindBytes: this.#behindBytes,
      backups: records.length,
      lastBackupAtMs: records.at(-1)?.endedAtMs ?? null,
      provenAtMs: this.#backups.verifiedAtMs,
    };
    this.#send({ kind: 'status', status });
  }
}
