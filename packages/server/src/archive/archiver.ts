// The archiver's main loops. On the primary's machine it streams WAL into the archive and triggers base backups. On every machine it advances the local servers' archive slots, so that they release WAL once it is archived.

import { type EventKind, formatLsn, type Lsn, lagBytes, type MemberId } from '@understudy/core/cluster';
import type { ArchivedPosition, ArchiveStatus } from '@understudy/core/archive';
import { ARCHIVE_SLOT } from '@understudy/core/failover';
import { type Endpoint, withConnection } from '../postgres/connection.ts';
import { asSuperuser } from '../postgres/credentials.ts';
import { REPLICATION_ROLE } from '../postgres/settings.ts';
import { advanceSlot } from '../postgres/slots.ts';
import { Archive } from './archive.ts';
import { BackupKeeper } from './backup-keeper.ts';
import type { ArchivedServer, ArchivedServers, ArchiverOptions, FromArchiver } from './messages.ts';
import { ArchiveError, type ArchivePlace } from './place.ts';
import { prove } from './prover.ts';
import { archiveWal, lookAtWal, rest } from './wal-session.ts';

/** How often the archive slots are advanced. */
const SLOTS_MS = 10_000;
/** Without new WAL, the time up to which the archive is complete is still updated this often. */
const IDLE_NOTE_MS = 5000;
const FIRST_RETRY_MS = 250;
const LAST_RETRY_MS = 10_000;
/** A storage failure raises an alarm after this time. A server that delivers no WAL gets longer, because it causes events of its own. */
const ALARM_MS = 20_000;
const SERVER_ALARM_MS = 300_000;
const SERVER_DEADLINE_MS = 5000;

/** Maintains one cluster's archive: streams WAL from the current primary, takes base backups, and applies the retention period. */
export class Archiver {
  readonly #options: ArchiverOptions;
  readonly #place: ArchivePlace;
  readonly #say: (message: FromArchiver) => void;
  readonly #backups: BackupKeeper;
  readonly #stopped = new AbortController();
  #servers: ArchivedServers;
  /** Aborted when the primary changes, which ends the current stream or backoff. */
  #turn = new AbortController();
  #running: Promise<unknown> = Promise.resolve();
  /** Whether the archive may be created if it does not exist. */
  #mayBegin: boolean;
  #position: ArchivedPosition | null = null;
  #notedAtMs = Number.NEGATIVE_INFINITY;
  #notedState: ArchivedServers['state'];
  #behindBytes: number | null = null;
  #failure: { readonly why: string; readonly sinceMs: number; readonly told: boolean } | null = null;

  constructor(options: ArchiverOptions, place: ArchivePlace, servers: ArchivedServers, say: (message: FromArchiver) => void) {
    this.#options = options;
    this.#place = place;
    this.#servers = servers;
    this.#say = say;
    this.#mayBegin = options.isNew;
    const { everyMs, keepMs, proveMs, prover, credentials } = options;
    this.#backups = new BackupKeeper({
      everyMs,
      keepMs,
      proveMs,
      prove: archive => prove(archive, credentials, prover),
      endpoint: server => this.#endpoint(server),
      tell: this.#tell.bind(this),
    });
  }

  /** Updates the list of servers, and reconnects if the primary has changed. */
  use(servers: ArchivedServers): void {
    const before = this.#servers.primary;
    this.#servers = servers;
    if (before?.id !== servers.primary?.id || before?.port !== servers.primary?.port) this.#turn.abort();
  }

  /** Runs until `stop` is called. */
  async run(): Promise<void> {
    this.#running = Promise.all([this.#archiveAlways(), this.#moveSlotsAlways()]);
    await this.#running;
  }

  async #archiveAlways(): Promise<void> {
    for (let retryMs = FIRST_RETRY_MS; !this.#stopped.signal.aborted; retryMs = Math.min(retryMs * 2, LAST_RETRY_MS)) {
      this.#turn = new AbortController();
      const signal = AbortSignal.any([this.#turn.signal, this.#stopped.signal]);
      const begunMs = performance.now();
      try {
        if (this.#leader) await this.#archive(this.#leader, signal);
      } catch (error) {
        if (!signal.aborted) this.#noteFailure(error as Error);
      }
      if (performance.now() - begunMs > LAST_RETRY_MS || this.#turn.signal.aborted) retryMs = FIRST_RETRY_MS;
      await rest(retryMs, signal).catch(() => undefined);
    }
  }

  /** The primary if it runs on this machine, in which case this archiver is responsible for its WAL. */
  get #leader(): ArchivedServer | null {
    return this.#servers.primary?.isHere ? this.#servers.primary : null;
  }

  /** Archives the WAL that has already been received, then stops. */
  async stop(): Promise<void> {
    this.#stopped.abort();
    await this.#backups.stop();
    await this.#running;
  }

  async #archive(primary: ArchivedServer, signal: AbortSignal): Promise<void> {
    const endpoint = this.#endpoint(primary);
    const wal = await withConnection(endpoint, { deadlineMs: SERVER_DEADLINE_MS, signal }, lookAtWal);
    const { archiveId: id, cluster } = this.#options;
    const owner = { schema: 1, id, cluster, systemId: wal.systemId, segmentBytes: wal.segmentBytes } as const;
    const archive = await Archive.claim(this.#place, owner, this.#mayBegin);
    this.#mayBegin = false;
    if (wal.historyText !== null) await archive.putHistory(wal.timeline, wal.historyText);
    // Read the position again, because another machine may have continued the archive meanwhile.
    const known = await archive.position();
    const onPosition = (position: ArchivedPosition, serverLsn: Lsn): Promise<void> => this.#note(archive, position, serverLsn);
    try {
      await archiveWal({ archive, endpoint, wal, known, signal, onPosition });
    } catch (error) {
      if (error instanceof ArchiveError && error.code === 'archive-gap') await this.#beginAnew(archive, wal);
      if (error instanceof ArchiveError && error.code === 'archive-full') await this.#backups.makeRoom(archive).catch(() => undefined);
      throw error;
    }
  }

  /** Restarts archiving at the server's current position after the next WAL was removed. The following WAL is only usable with a new base backup, which thereby becomes due. */
  async #beginAnew(archive: Archive, { timeline, lsn, history }: Awaited<ReturnType<typeof lookAtWal>>): Promise<void> {
    this.#tell(
      'archive-gap',
      null,
      `WAL was removed before it was archived. You cannot go back to moments between ${this.#newestText()} and the next base backup.`,
    );
    this.#position = { timeline, lsn, history, atMs: this.#position?.atMs ?? 0, sinceLsn: lsn };
    await archive.setPosition(this.#position);
  }

  /** Handles newly archived WAL. The status shows only the position that is saved in the archive, so it never offers a recovery target that the archive does not confirm. */
  async #note(archive: Archive, position: ArchivedPosition, serverLsn: Lsn): Promise<void> {
    const isNew = position.lsn !== this.#position?.lsn || position.timeline !== this.#position.timeline;
    const now = performance.now();
    this.#behindBytes = lagBytes(serverLsn, position.lsn);
    if (isNew || now - this.#notedAtMs >= IDLE_NOTE_MS) {
      await archive.setPosition(position);
      this.#position = position;
      this.#notedAtMs = now;
    }
    const { state } = this.#servers;
    if (state && state !== this.#notedState) await archive.noteState(state);
    this.#notedState = state;
    this.#noteSuccess();
    this.#backups.look(archive, position, this.#servers);
    this.#tellStatus();
  }

  /** Advances the local slots to the archived position, whichever machine does the archiving. The agents create these slots, and drop them when archiving is turned off. */
  async #moveSlotsAlways(): Promise<void> {
    while (!this.#stopped.signal.aborted) {
      await rest(SLOTS_MS, this.#stopped.signal).catch(() => undefined);
      if (this.#stopped.signal.aborted) return;
      if (this.#leader === null) await this.#lookAtArchive();
      if (this.#position !== null) await this.#moveSlots(this.#position);
    }
  }

  /** Reads the progress that other machines have made. */
  async #lookAtArchive(): Promise<void> {
    try {
      const archive = await Archive.find(this.#place);
      this.#position = (await archive?.position()) ?? null;
      if (archive) await this.#backups.lookOnly(archive);
      this.#noteSuccess();
      this.#tellStatus();
    } catch (error) {
      this.#noteFailure(error as Error);
    }
  }

  /** Advances the slots of the local servers. An unreachable server retains its WAL a while longer. So does a server on another timeline than the archive, because the same LSN refers to different WAL there, which may not be archived yet (after a restore, the archive's LSN is ahead). */
  async #moveSlots({ timeline, lsn }: ArchivedPosition): Promise<void> {
    const { primary, replicas } = this.#servers;
    const servers = (primary ? [primary, ...replicas] : replicas).filter(({ isHere }) => isHere);
    await Promise.allSettled(
      servers.map(server =>
        withConnection(this.#endpoint(server), { deadlineMs: SERVER_DEADLINE_MS }, async connection => {
          const [system] = await connection.query('IDENTIFY_SYSTEM');
          if (Number(system?.[0]?.['timeline']) === timeline) await advanceSlot(connection, ARCHIVE_SLOT, lsn);
        }),
      ),
    );
  }

  #noteFailure(error: Error): void {
    const { message } = error;
    const patienceMs = error instanceof ArchiveError ? ALARM_MS : SERVER_ALARM_MS;
    const now = performance.now();
    const { sinceMs, told } = this.#failure ?? { sinceMs: now, told: false };
    const isAlarm = !told && now - sinceMs >= patienceMs;
    this.#failure = { why: message, sinceMs, told: told || isAlarm };
    if (isAlarm) {
      const held = 'The servers keep their WAL until it is archived, up to max_slot_wal_keep_size';
      this.#tell('archive-failing', null, `WAL cannot be archived to ${this.#place.title}: ${message}. ${held}.`);
    }
    this.#tellStatus();
  }

  #noteSuccess(): void {
    if (this.#failure?.told) this.#tell('archive-recovered', null, `WAL is archived to ${this.#place.title} again. Nothing is missing.`);
    this.#failure = null;
  }

  #newestText(): string {
    return this.#position ? `${new Date(this.#position.atMs).toISOString()} (${formatLsn(this.#position.lsn)})` : 'the last one archived';
  }

  #endpoint({ host, port, isHere }: ArchivedServer): Endpoint {
    const { credentials, tls } = this.#options;
    return isHere
      ? { host, port, ...asSuperuser(credentials) }
      : { host, port, user: REPLICATION_ROLE, password: credentials.replication, tls };
  }

  #tell(kind: EventKind, member: MemberId | null, message: string): void {
    this.#say({ kind: 'event', event: { atMs: Date.now(), kind, member, term: null, message, inputs: {} } });
  }

  #tellStatus(): void {
    const { records } = this.#backups;
    const status: ArchiveStatus = {
      to: this.#place.title,
      state: this.#failure ? 'failing' : this.#position ? 'archiving' : 'starting',
      why: this.#failure?.why ?? null,
      oldestAtMs: records[0]?.endedAtMs ?? null,
      newestAtMs: this.#position?.atMs ?? null,
      newestLsn: this.#position ? formatLsn(this.#position.lsn) : null,
      behindBytes: this.#behindBytes,
      backups: records.length,
      lastBackupAtMs: records.at(-1)?.endedAtMs ?? null,
      provenAtMs: this.#backups.provenAtMs,
    };
    this.#say({ kind: 'status', status });
  }
}
