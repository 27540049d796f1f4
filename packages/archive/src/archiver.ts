// The archiver's main loops. On the primary's machine, the archiver streams WAL into the archive and triggers base
// backups. On every machine, it advances the archive slot of each local server. An archive slot is a replication slot
// that makes the server keep its WAL until that WAL is archived.

import { isDeepStrictEqual } from 'node:util';
import type { ArchivedPosition, ArchiveStatus, ArchiveSummary } from '@understudy/core/archive';
import {
  backoffMs,
  type EventKind,
  formatLsn,
  type Lsn,
  lagBytes,
  type MemberId,
  PostgresError,
} from '@understudy/core/cluster';
import { ARCHIVE_SLOT } from '@understudy/core/failover';
import { sleep } from '@understudy/os';
import { type Endpoint, superuserLoginWithFallbacks, withConnection } from '@understudy/postgres/client';
import { REPLICATION_ROLE } from '@understudy/postgres/config';
import { advanceSlot } from '@understudy/postgres/instance';
import { Archive } from './archive.ts';
import { BackupScheduler } from './backup-scheduler.ts';
import { ConfigurationRecorder } from './configuration-recorder.ts';
import {
  type ArchiverOptions,
  type ArchiverTopology,
  type ClusterServerAddress,
  HEARTBEAT_INTERVAL_MS,
  type MessageFromArchiver,
} from './messages.ts';
import { assertArchiveIsServersPast, assertIsArchiveWriter, countArchiveWrite } from './same-history.ts';
import { ArchiveError, type ArchiveStorage, isOutageError, wrapStorage } from './storage/storage.ts';
import { verifyRestore } from './verify-restore.ts';
import { archiveWal, queryIdentityAndWalPosition } from './wal-session.ts';

/** How often the archive slots are advanced. */
const SLOTS_INTERVAL_MS = 10_000;
/** How often the key file is checked for a new key. */
const KEYS_INTERVAL_MS = 5000;
/**
 * How often the archive's position is saved while no new WAL arrives. Each save advances the time up to which the
 * archive is known to be complete.
 */
const IDLE_POSITION_INTERVAL_MS = 5000;
/** After this long without a change of the position, the archiver on the primary's machine has stopped. */
const MAX_UNCHANGED_MS = 25_000;
const MIN_BACKOFF_MS = 250;
const MAX_BACKOFF_MS = 10_000;
/** How often storage that cannot be reached is tried, so that the alarm ends as soon as it is back. */
const OUTAGE_RETRY_MS = 1000;
/**
 * How long a failure must last before it raises an alarm. A failure of the PostgreSQL server gets more time than a
 * storage failure, because the agent already reports server failures.
 */
const STORAGE_ALARM_AFTER_MS = 20_000;
const SERVER_ALARM_AFTER_MS = 300_000;
const SERVER_TIMEOUT_MS = 5000;
/** Archiving counts as failing when it has not advanced for this long, even if no request has failed yet. */
const STALLED_AFTER_MS = 25_000;

const NO_BACKUPS: ArchiveSummary = {
  oldestAtMs: null,
  backups: 0,
  lastBackupAtMs: null,
  provenAtMs: null,
  problem: null,
};

/**
 * Maintains one cluster's archive: streams WAL from the current primary, takes base backups, and applies the retention
 * period.
 */
export class Archiver {
  readonly #options: ArchiverOptions;
  readonly #storage: ArchiveStorage;
  readonly #send: (message: MessageFromArchiver) => void;
  readonly #backupScheduler: BackupScheduler;
  readonly #configurationRecorder = new ConfigurationRecorder();
  readonly #stopController = new AbortController();
  #topology: ArchiverTopology;
  /** Aborted when the primary changes, which ends the current stream or backoff. */
  #attemptController = new AbortController();
  #running: Promise<unknown> = Promise.resolve();
  /** Whether the archive may be created if it does not exist. */
  #mayCreate: boolean;
  #position: ArchivedPosition | null = null;
  /** The position that this archiver last read or wrote while it was archiving. */
  #expectedPosition: ArchivedPosition | null = null;
  #positionSavedAtMs = Number.NEGATIVE_INFINITY;
  /** Since when the position has been found unchanged while the primary was on another machine. */
  #unchangedSinceMs = performance.now();
  #lastSavedClusterState: ArchiverTopology['state'];
  /** How long the local primary's WAL has not been flushed to the archive, counted in heartbeats. */
  #stalledMs = 0;
  #lagBytes: number | null = null;
  #failure: {
    readonly error: Error;
    readonly sinceMs: number;
    readonly alarm: 'archive-failing' | 'archive-refused' | undefined;
  } | null = null;

  constructor(
    options: ArchiverOptions,
    storage: ArchiveStorage,
    topology: ArchiverTopology,
    send: (message: MessageFromArchiver) => void,
  ) {
    this.#options = options;
    this.#storage = options.cleansUp ? storage : wrapStorage(storage, { remove: async () => undefined });
    this.#topology = topology;
    this.#send = send;
    this.#mayCreate = options.isNewArchive;
    this.#observeConfiguration();
    this.#backupScheduler = new BackupScheduler({
      ...options,
      verify: archive =>
        verifyRestore(archive, options.credentials, options.verifyOptions, this.#stopController.signal),
      endpointOf: server => this.#endpoint(server),
      emit: (kind, member, message) => {
        this.#emit(kind, member, message);
        this.#sendStatus();
      },
    });
  }

  /** Updates the list of servers and the cluster state, and reconnects if the primary has changed. */
  updateTopology(topology: ArchiverTopology): void {
    const previousPrimary = this.#topology.primary;
    this.#topology = topology;
    this.#observeConfiguration();
    // A connection may have been refused before the start was reported.
    if (this.#failure && !this.#failure.alarm && this.#isCausedByStart(this.#failure.error)) this.#failure = null;
    if (previousPrimary?.id !== topology.primary?.id || previousPrimary?.port !== topology.primary?.port)
      this.#attemptController.abort();
  }

  #observeConfiguration(): void {
    const { configuration } = this.#topology;
    if (configuration) this.#configurationRecorder.observe(configuration, this.#localPrimary !== null);
  }

  /** Runs until `stop` is called. */
  async run(): Promise<void> {
    this.#running = Promise.all([this.#archiveLoop(), this.#advanceSlotsLoop(), this.#addKeysLoop()]);
    const heartbeat = setInterval(() => this.#reportWhileWaiting(), HEARTBEAT_INTERVAL_MS);
    await this.#running.finally(() => clearInterval(heartbeat));
  }

  /** Sends the status, and raises the alarm that is due, while the loops wait for slow or stalled storage. */
  #reportWhileWaiting(): void {
    const expectsWal = this.#localPrimary !== null && !this.#topology.isPrimaryStarting;
    this.#stalledMs = expectsWal ? this.#stalledMs + HEARTBEAT_INTERVAL_MS : 0;
    if (this.#stalledMs < STALLED_AFTER_MS) this.#sendStatus();
    else
      this.#recordFailure(
        this.#failure?.error ?? new ArchiveError('archive-unreachable', 'the storage is very slow or does not answer'),
      );
  }

  async #archiveLoop(): Promise<void> {
    for (let retries = 0; !this.#stopController.signal.aborted; retries++) {
      this.#attemptController = new AbortController();
      const signal = AbortSignal.any([this.#attemptController.signal, this.#stopController.signal]);
      const startMs = performance.now();
      const { isPrimaryStarting: wasStarting } = this.#topology;
      try {
        if (this.#localPrimary) await this.#archiveFromPrimary(this.#localPrimary, signal);
        else await this.#checkWriter();
      } catch (error) {
        if (!signal.aborted && !this.#isCausedByStart(error, wasStarting)) this.#recordFailure(error as Error);
      }
      if (performance.now() - startMs > MAX_BACKOFF_MS || this.#attemptController.signal.aborted) retries = 0;
      const maxBackoffMs = this.#isStorageUnreachable ? OUTAGE_RETRY_MS : MAX_BACKOFF_MS;
      await sleep(backoffMs(retries, MIN_BACKOFF_MS, maxBackoffMs), signal);
    }
  }

  /** A server that is starting refuses connections. That says nothing about the archive. */
  #isCausedByStart(error: unknown, wasStarting = false): boolean {
    return (wasStarting || this.#topology.isPrimaryStarting === true) && error instanceof PostgresError;
  }

  get #isStorageUnreachable(): boolean {
    return isOutageError(this.#failure?.error);
  }

  /**
   * The primary if it runs on this machine, otherwise null. Only the archiver on the primary's machine archives WAL.
   */
  get #localPrimary(): ClusterServerAddress | null {
    return this.#topology.primary?.isLocal ? this.#topology.primary : null;
  }

  /** Archives the WAL that has already been received, then stops. */
  async stop(): Promise<void> {
    this.#stopController.abort();
    await this.#backupScheduler.stop();
    await this.#running;
  }

  async #archiveFromPrimary(primary: ClusterServerAddress, signal: AbortSignal): Promise<void> {
    const endpoint = this.#endpoint(primary);
    const serverWal = await withConnection(
      endpoint,
      { timeoutMs: SERVER_TIMEOUT_MS, signal },
      queryIdentityAndWalPosition,
    );
    const { archiveId: id, clusterName, sequenceFile, systemSinceMs } = this.#options;
    const owner = {
      schema: 1,
      id,
      cluster: clusterName,
      systemId: serverWal.systemId,
      segmentBytes: serverWal.segmentBytes,
    } as const;
    if (systemSinceMs !== undefined) await Archive.beginSystem(this.#storage, owner, systemSinceMs);
    const archive = await Archive.openOrCreate(this.#storage, owner, this.#mayCreate);
    this.#mayCreate = false;
    // Read the position again, because another machine may have continued the archive meanwhile.
    const history = await archive.readTimelinesAndPosition();
    const archivedPosition = history.position;
    if (sequenceFile !== null) await assertIsArchiveWriter(archive, archivedPosition, sequenceFile);
    await assertArchiveIsServersPast(archive, history, serverWal, endpoint, signal);
    this.#expectedPosition = archivedPosition;
    const beforeFlush = (): Promise<void> => this.#assertPositionUnchanged(archive);
    const onPosition = (position: ArchivedPosition, serverLsn: Lsn): Promise<void> =>
      this.#recordProgress(archive, position, serverLsn);
    const restoredTimelines = history.inPlaceRestores.map(({ timeline }) => timeline);
    try {
      // These writes can find the storage full as well, and would then fail again in each attempt.
      await archive.restoreOwnerRecord();
      if (serverWal.historyText !== null) await archive.putHistory(serverWal.timeline, serverWal.historyText);
      await archiveWal({
        archive,
        endpoint,
        serverWal,
        archivedPosition,
        restoredTimelines,
        signal,
        beforeFlush,
        onPosition,
      });
    } catch (error) {
      if (error instanceof ArchiveError && error.code === 'archive-gap')
        await this.#restartAfterGap(archive, serverWal);
      if (error instanceof ArchiveError && error.code === 'archive-full')
        await this.#backupScheduler.freeSpace(archive).catch(() => undefined);
      throw error;
    }
  }

  /** Checks the archive's writer while there is no primary, so that `understudy up` can already show a refusal. */
  async #checkWriter(): Promise<void> {
    const { sequenceFile } = this.#options;
    if (sequenceFile === null) return;
    const archive = await Archive.openIfExists(this.#storage);
    if (archive) await assertIsArchiveWriter(archive, await archive.readPosition(), sequenceFile);
  }

  /**
   * Throws if another archiver has written the position: that of a former primary, or that of a clone of this running
   * machine. The next attempt then checks again whose past the archive is.
   */
  async #assertPositionUnchanged(archive: Archive): Promise<void> {
    if (!isDeepStrictEqual(await archive.readPosition(), this.#expectedPosition))
      throw new ArchiveError(
        'archive-contended',
        'another archiver has written to the archive: that of a former primary that has not noticed the failover, or that of a clone of this machine',
      );
  }

  async #savePosition(archive: Archive, position: ArchivedPosition): Promise<void> {
    const { sequenceFile } = this.#options;
    const signed = sequenceFile === null ? position : { ...position, writer: await countArchiveWrite(sequenceFile) };
    await archive.writePosition(signed);
    this.#position = signed;
    this.#unchangedSinceMs = performance.now();
    this.#expectedPosition = signed;
  }

  /**
   * Resumes archiving at the server's current position, after the server has removed WAL that was not archived yet. WAL
   * after the gap is only usable with a new base backup, so the scheduler will take one.
   */
  async #restartAfterGap(
    archive: Archive,
    { timeline, lsn, history }: Awaited<ReturnType<typeof queryIdentityAndWalPosition>>,
  ): Promise<void> {
    this.#emit(
      'archive-gap',
      null,
      `The archive has a gap, because WAL was removed before it was archived. Point-in-time recovery cannot reach the time between ${this.#formatNewestPosition()} and the next base backup.`,
    );
    this.#backupScheduler.markDue();
    await this.#savePosition(archive, { timeline, lsn, history, atMs: this.#position?.atMs ?? 0, sinceLsn: lsn });
  }

  /**
   * Saves the position of newly archived WAL and any new cluster state in the archive, starts a backup if one is due,
   * and reports the status. The status shows only a position that has been saved, so users are never offered a recovery
   * target beyond it.
   */
  async #recordProgress(archive: Archive, position: ArchivedPosition, serverLsn: Lsn): Promise<void> {
    const hasAdvanced = position.lsn !== this.#position?.lsn || position.timeline !== this.#position.timeline;
    const now = performance.now();
    this.#lagBytes = lagBytes(serverLsn, position.lsn);
    const configuration = await this.#configurationRecorder.flush(
      archive,
      // The first record must precede every position that can be restored.
      this.#expectedPosition ?? { ...position, lsn: 0n },
      this.#topology.primaryDataDirectory,
    );
    const isDue = now - this.#positionSavedAtMs >= IDLE_POSITION_INTERVAL_MS;
    const summary = this.#summarize(position);
    const hasNews =
      configuration !== this.#position?.configuration || !isDeepStrictEqual(summary, this.#position?.summary);
    if (hasAdvanced || isDue || hasNews) {
      await this.#savePosition(archive, { ...position, configuration, ...(summary && { summary }) });
      this.#positionSavedAtMs = now;
    }
    const { state } = this.#topology;
    if (state && state !== this.#lastSavedClusterState) await archive.saveStateCopy(state);
    this.#lastSavedClusterState = state;
    this.#stalledMs = 0;
    this.#recordSuccess();
    this.#backupScheduler.runIfDue(archive, position, this.#topology);
    this.#sendStatus();
  }

  /**
   * Periodically advances the local archive slots to the archived position, even if another machine does the archiving.
   * The agents create these slots, and drop them when archiving is turned off.
   */
  async #advanceSlotsLoop(): Promise<void> {
    while (!this.#stopController.signal.aborted) {
      const intervalMs =
        this.#localPrimary === null && this.#isStorageUnreachable ? OUTAGE_RETRY_MS : SLOTS_INTERVAL_MS;
      await sleep(intervalMs, this.#stopController.signal);
      if (this.#stopController.signal.aborted) return;
      if (this.#localPrimary === null) await this.#refreshFromArchive();
      if (this.#position !== null) await this.#advanceSlots(this.#position);
    }
  }

  /** Follows changes of the key file while this archiver writes the archive. Each round retries a failure. */
  async #addKeysLoop(): Promise<void> {
    const { signal } = this.#stopController;
    for (let hints: unknown; this.#storage.addKeysToRecords && !signal.aborted;) {
      const previous = hints;
      hints = await this.#storage.readKeyHints?.().catch(() => undefined);
      // A key that was removed or put back changes what can be restored.
      if (previous !== undefined && !isDeepStrictEqual(previous, hints)) this.#backupScheduler.markDue();
      if (this.#localPrimary && this.#position && !this.#failure)
        await this.#storage.addKeysToRecords(signal).catch(() => undefined);
      await sleep(KEYS_INTERVAL_MS, signal);
    }
  }

  /**
   * Reads the archived position, with the writer's summary of the backups, and reports the status. Used while the
   * primary is not on this machine.
   */
  async #refreshFromArchive(): Promise<void> {
    try {
      const archive = await Archive.openIfExists(this.#storage);
      const position = (await archive?.readPosition()) ?? null;
      const hasChanged = !isDeepStrictEqual(position, this.#position);
      const { primary, isPrimaryStarting } = this.#topology;
      if (hasChanged || primary === null || isPrimaryStarting) this.#unchangedSinceMs = performance.now();
      this.#position = position;
      if (primary !== null && !primary.isLocal) this.#backupScheduler.forgetInventory();
      if (performance.now() - this.#unchangedSinceMs >= MAX_UNCHANGED_MS)
        throw new ArchiveError('archive-unreachable', "the primary's machine archives nothing; its status says why");
      // Without a primary, nothing shows that the cause of a failure is gone.
      if (primary !== null && !isPrimaryStarting) this.#recordSuccess();
      this.#sendStatus();
    } catch (error) {
      this.#recordFailure(error as Error);
    }
  }

  /**
   * Advances the archive slots of the local servers to the archived position. Two kinds of server are skipped:
   *
   * - An unreachable server, which just retains its WAL a while longer.
   * - A server on a different timeline than the archive. On that server the same LSN refers to different WAL, which may
   *   not be archived yet. This happens after a point-in-time restore, when the archive's LSN is ahead of the server's.
   */
  async #advanceSlots({ timeline, lsn }: ArchivedPosition): Promise<void> {
    const { primary, replicas } = this.#topology;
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
    const now = performance.now();
    const { sinceMs, alarm: previousAlarm } = this.#failure ?? { sinceMs: now, alarm: undefined };
    const isRefused = error instanceof ArchiveError && ['archive-diverged', 'archive-foreign'].includes(error.code);
    // A refusal stays in force through other failures, such as a restart of the server.
    if (previousAlarm === 'archive-refused' && !isRefused) return;
    const alarmAfterMs = error instanceof ArchiveError ? STORAGE_ALARM_AFTER_MS : SERVER_ALARM_AFTER_MS;
    const alarm = isRefused ? 'archive-refused' : now - sinceMs >= alarmAfterMs ? 'archive-failing' : previousAlarm;
    this.#failure = { error, sinceMs, alarm };
    this.#sendStatus();
  }

  #recordSuccess(): void {
    if (this.#failure?.alarm) this.#backupScheduler.markDue();
    if (this.#isStorageUnreachable) this.#backupScheduler.forgetOutage();
    this.#failure = null;
  }

  #formatNewestPosition(): string {
    return this.#position
      ? `${new Date(this.#position.atMs).toISOString()} (${formatLsn(this.#position.lsn)})`
      : 'the last one archived';
  }

  #endpoint({ host, port, isLocal }: ClusterServerAddress): Endpoint {
    const { credentials, tls } = this.#options;
    return isLocal
      ? { host, port, ...superuserLoginWithFallbacks(credentials) }
      : { host, port, user: REPLICATION_ROLE, password: credentials.replication, tls };
  }

  #emit(kind: EventKind, member: MemberId | null, message: string): void {
    this.#send({ kind: 'event', event: { atMs: Date.now(), kind, member, term: null, message, inputs: {} } });
  }

  /** Until this machine has listed the archive, what the last writer knew holds. */
  #summarize(position: ArchivedPosition | null): ArchiveSummary | undefined {
    return (position && this.#backupScheduler.summarize(position)) ?? this.#position?.summary;
  }

  #sendStatus(): void {
    const position = this.#position;
    const { problem: stored = null, ...summary } = this.#summarize(position) ?? NO_BACKUPS;
    // A backup can fail before the archive has been listed.
    const found = position && this.#localPrimary && !stored ? this.#backupScheduler.findProblem(position) : stored;
    const problem = this.#failure ? null : found;
    const alarm = problem?.alarm ?? this.#failure?.alarm;
    const status: ArchiveStatus = {
      to: this.#storage.displayName,
      state: this.#failure ? 'failing' : this.#position ? 'archiving' : 'starting',
      why: this.#failure?.error.message ?? problem?.why ?? null,
      ...(alarm && { alarm }),
      newestAtMs: this.#position?.atMs ?? null,
      newestLsn: this.#position ? formatLsn(this.#position.lsn) : null,
      behindBytes: this.#lagBytes,
      ...summary,
      ...this.#backupScheduler.activity,
    };
    this.#send({ kind: 'status', status });
  }
}
