// Keeps a physical import up to date. The imported data directory (the copy) runs as a standby of the server that it
// was copied from (the source). Streaming ends when the operator has requested the cutover (`understudy cluster
// finish-import`) and the copy has caught up.

import { join } from 'node:path';
import { endOfLastRecord, formatIsoTime, type Lsn, parseLsn } from '@understudy/core/cluster';
import { judgeTakeover, type TakeoverFacts, type TakeoverVerdict } from '@understudy/core/failover';
import {
  exists,
  monotonicMs,
  sleep,
  succeeds,
  trySignal,
  waitWhileProgressing,
  writeFileAtomically,
} from '@understudy/os';
import { type FSWatcher, rm, watch } from '@understudy/os/fs';
import pg from 'pg';
import type { Connection, Endpoint } from '../client/connection.ts';
import { ConnectionCache } from '../client/connection-cache.ts';
import { removePassfiles, writePassfile } from '../config/passfile.ts';
import { computeRecoverySettings } from '../config/recovery-settings.ts';
import { ISOLATED_REPLICATION_SETTINGS, type Upstream } from '../config/settings.ts';
import { buildManagedConfigInputs, writeManagedSettingsFiles } from '../config/settings-files.ts';
import type { ServerSpec } from '../config/spec.ts';
import { readControlFile } from '../formats/control-file.ts';
import { readWalEndFromFiles } from '../formats/wal-reader.ts';
import { markWrongCopy, readWrongCopyMark } from '../instance/database-copies.ts';
import { killLeftoverServer } from '../instance/fence.ts';
import { readLogFromOffset, readLogSize, readLogTail } from '../instance/log-file.ts';
import { type Postmaster, spawnPostmaster, waitForExit } from '../instance/postmaster.ts';
import { ensureSlot } from '../instance/slots.ts';
import { isShutdownCheckpointLastRecord, toSourceServerFault } from '../instance/standby-source.ts';
import { listLinkedTablespaces } from '../instance/tablespaces.ts';
import { findMarker, type Marker, readLastRecordTime, writeMarker } from './cutover-evidence.ts';

/**
 * The operator's current instruction for an import:
 *
 * - `follow`: keep streaming from the source.
 * - `switch`: cut over once the copy has caught up.
 * - `confirmed-switch`: the same, and the operator confirms that a source which does not answer has not run since its
 *   clean shutdown.
 * - `force-switch`: cut over even if the source is unreachable or still has writers, so that writes may be missing.
 */
export type ImportCutoverCommand = 'follow' | 'switch' | 'confirmed-switch' | 'force-switch';

/** Callbacks that report on and control an import, physical or logical, while the copy streams from the source. */
export interface ImportStreamingOptions {
  /** Called when the copy begins to replicate from the source. */
  readonly onBegin: () => void;
  /** Called about once a second with the copy's lag in bytes of WAL, or with null while the copy is not streaming. */
  readonly onLag: (lagBytes: number | null) => void;
  /**
   * Called with the reason why the copy cannot advance or cut over, or with null once that has ended. The reason
   * continues a sentence that begins with the source's name, and includes the remedy. Repeated calls are harmless.
   */
  readonly onObstacle: (reason: string | null) => void;
  /** Reports something that the operator must know, as a sentence without the final period. */
  readonly onNote?: (note: string) => void;
  /** Polled frequently for the operator's current instruction. */
  readonly getCommand: () => ImportCutoverCommand;
  /** Called when a request has passed every check. Returns true if it was a dry run, so the copy keeps streaming. */
  readonly answerDryRun?: () => boolean | Promise<boolean>;
  /** Called with each transaction that the copy commits on the source in order to wait for its arrival. */
  readonly onMarker?: (marker: Pick<Marker, 'xid' | 'atMs'>) => void;
  /** Called after a marker, at least as a cutover's last step. Returns a reason to refuse, or null. Never rejects. */
  readonly checkWriters?: () => Promise<string | null>;
  /** Called once for each requested cutover, before the position that the copy must reach is read. Never rejects. */
  readonly beforeCutover: () => Promise<void>;
  /**
   * Called when a requested cutover is refused because it could lose data. The copy then resumes streaming. `reason`
   * continues a sentence that begins with the source's name, for example "does not answer, …". With
   * `needsConfirmation`, it names no remedy, and `confirmed-switch` would succeed.
   */
  readonly onCutoverRefused: (reason: string, needsConfirmation?: boolean) => Promise<void>;
  readonly signal?: AbortSignal;
}

const POLL_MS = 50;
const REPORT_INTERVAL_MS = 1000;
const QUERY_TIMEOUT_MS = 5000;
/** A requested cutover stops waiting for a source that has not responded for this long. */
const UNRESPONSIVE_TIMEOUT_MS = 5_000;
/** A requested cutover is refused if the source responds, but the copy does not advance for this long. */
const STALL_TIMEOUT_MS = 20_000;
/** The wait before the copy's server is started again after it has exited. */
const RESTART_DELAY_MS = 5_000;
const SHUTDOWN_TIMEOUT_MS = 300_000;
/** The postmaster itself kills its children after 5 s (SIGKILL_CHILDREN_AFTER_SECS in postmaster.c). */
const IMMEDIATE_SHUTDOWN_TIMEOUT_MS = 30_000;

/** The settings that differ from those of a member's replica. */
const STANDBY_SETTINGS = [
  // Without hot standby, limits such as max_connections need not be as high as on the source.
  'hot_standby=off',
  'listen_addresses=',
  'wal_retrieve_retry_interval=1s',
  'wal_receiver_status_interval=1s',
  'recovery_min_apply_delay=0',
  // Subscriptions, pg_cron and the user's archiving must not start with the promotion.
  'max_worker_processes=0',
  'max_logical_replication_workers=0',
  'archive_mode=off',
  // The last error in the log is shown to the user.
  'logging_collector=off',
  'log_destination=stderr',
  'lc_messages=C',
];

const REPLICA_DOUBT = 'is a replica, and the copy cannot tell whether it has everything from its primary';
const DIVERGED_OBSTACLE =
  'has a history that has diverged from that of the copy, as after a failover to a replica that lacked some WAL: give up this copy with `understudy destroy` and start again';
/** From rescanLatestTimeLine and InitWalRecovery in xlogrecovery.c, and StartReplication in walsender.c. */
const DIVERGED_PATTERN =
  /forked off current database system timeline|is not a child of|does not contain minimum recovery point|is not in this server's history/;
/** The WAL receiver's messages at the start and the end of a stream (walreceiver.c). */
const STREAM_EVENT_PATTERN = /started streaming WAL|restarted WAL streaming|replication terminated by|FATAL:/g;
const CUT_OFF_REFUSAL =
  'is a replica that does not stream from its primary, so it may lack writes: connect or promote it, or use --accept-data-loss';

export interface Cutover {
  /** The reason why writes from before the cutover may be missing, in the form of an obstacle. */
  readonly doubt: string | null;
  /** True if the cutover was decided without the source, which is then not asked again. */
  readonly isSourceGone?: boolean;
}

/** A complete physical copy that follows its source as a standby. It accepts no connections. */
export class ImportStandby {
  readonly #spec: ServerSpec;
  readonly #source: Endpoint;
  readonly #slotName: string;
  readonly #options: ImportStreamingOptions;
  readonly #connections = new ConnectionCache();
  /** Null while the copy's server does not run. */
  #postmaster: Postmaster | null = null;
  #startedAtMs = Number.NEGATIVE_INFINITY;
  /** The log before this offset has no error that still applies. */
  #logOffset = 0;
  /** The log from this offset on has not been searched for the start or end of the stream. */
  #unreadLogOffset: number | null = null;
  #isStreaming = false;
  /** The copy's position when the source last showed it. */
  #replayedLsn: Lsn | null = null;
  /** True from a sign of a diverged history until replay advances. */
  #hasDiverged = false;
  /** True if the source has answered since the copy's stream last ended, so it may have WAL that the copy lacks. */
  #hasRunUnfollowed = false;
  #lastStatus: StreamStatus | null = null;
  #tablespaceWatcher: FSWatcher | null = null;

  /** `spec.paths.dataDirectory` holds the copy. The slot on the source is created again whenever it is missing. */
  constructor(spec: ServerSpec, source: Endpoint, slotName: string, options: ImportStreamingOptions) {
    this.#spec = spec;
    this.#source = source;
    this.#slotName = slotName;
    this.#options = options;
  }

  /**
   * Streams until the cutover has been requested and all WAL from before the request has arrived. A fault of the
   * source, the link or the copy's server is reported as an obstacle, and the copy tries again. Call `stop` afterwards.
   *
   * @throws `start-failed`, and the signal's reason.
   */
  async followUntilCutover(onStreaming: () => void): Promise<Cutover> {
    const { getCommand, answerDryRun, beforeCutover, onCutoverRefused, signal } = this.#options;
    await this.#configure();
    const onTablespace = (): void => void succeeds(this.#stopIfTablespaceIsShared());
    const links = join(this.#spec.paths.dataDirectory, 'pg_tblspc');
    try {
      this.#tablespaceWatcher = watch(links, onTablespace).on('error', onTablespace);
    } catch {
      // The machine has no watches left. Each observation makes the same check.
    }
    this.#options.onBegin();
    for (let observedAtMs = Number.NEGATIVE_INFINITY; ; await sleep(POLL_MS)) {
      signal?.throwIfAborted();
      if (monotonicMs() - observedAtMs >= REPORT_INTERVAL_MS) {
        if ((await this.#observe()).status?.copy) onStreaming();
        observedAtMs = monotonicMs();
      }
      if (getCommand() === 'follow') continue;
      let outcome = await this.#catchUp();
      if (outcome.kind !== 'refused' && outcome.doubt)
        this.#options.onNote?.(`Warning: the old server ${outcome.doubt}`);
      if (outcome.kind !== 'refused' && (await answerDryRun?.())) continue;
      if (outcome.kind === 'caught-up') {
        await beforeCutover();
        outcome = await this.#catchUp();
      }
      const reason = outcome.kind === 'caught-up' ? await this.#options.checkWriters?.() : null;
      if (reason) outcome = { kind: 'refused', reason };
      if (outcome.kind !== 'refused') return { doubt: outcome.doubt, isSourceGone: outcome.kind === 'source-gone' };
      await onCutoverRefused(outcome.reason, outcome.needsConfirmation);
    }
  }

  /**
   * Ends the standby mode, on a new timeline. A running server is promoted, because a new start would replay everything
   * since the source's last checkpoint again. Otherwise the next start completes the recovery.
   */
  async promote(): Promise<void> {
    const { account, paths } = this.#spec;
    const pathOf = (name: string): string => join(paths.dataDirectory, name);
    const isPromoted = async (): Promise<boolean> =>
      !(await exists(pathOf('standby.signal'))) &&
      (await readControlFile(paths.dataDirectory)).state === 'in-production';
    // The signal is repeated, because a postmaster that is still starting discards the request.
    while (!(await isPromoted()) && this.#postmaster !== null) {
      this.#options.signal?.throwIfAborted();
      const { pid } = this.#postmaster;
      await writeFileAtomically(account, pathOf('promote'), '');
      trySignal(pid, 'SIGUSR1');
      await sleep(POLL_MS);
    }
    if (!(await isPromoted())) await writeFileAtomically(account, pathOf('recovery.signal'), '');
    for (const name of ['promote', 'standby.signal']) await rm(pathOf(name), { force: true });
  }

  /** Shuts the copy's server down, and removes the source's password. */
  async stop(): Promise<void> {
    this.#tablespaceWatcher?.close();
    this.#connections.closeIdle();
    if (this.#postmaster !== null) await shutDownPostmaster(this.#postmaster);
    await removePassfiles(this.#spec.paths.passfileDirectory);
  }

  async #configure(): Promise<void> {
    const { account, paths, settings } = this.#spec;
    const { host, port, user = null, password, tls } = this.#source;
    const name = this.#slotName;
    const source = { hosts: [{ host, port }], user, tls: tls && 'mode' in tls ? tls : null };
    const upstream: Upstream = { host, port, applicationName: name, slotName: name, source };
    // The source knows nothing of this cluster's certificates.
    const withoutTls = { ...this.#spec, settings: { ...settings, tlsDirectory: null } };
    const replication = { ...ISOLATED_REPLICATION_SETTINGS, upstream };
    await writeManagedSettingsFiles(buildManagedConfigInputs(withoutTls, replication));
    await writePassfile(account, paths.passfileDirectory, name, password);
  }

  async #start(): Promise<void> {
    const { provider, account, paths } = this.#spec;
    await killLeftoverServer(paths.dataDirectory);
    await markWrongCopy(this.#spec);
    const settings = [...STANDBY_SETTINGS, ...(await computeRecoverySettings(this.#spec, paths.dataDirectory))];
    if (this.#logOffset === 0) this.#logOffset = await readLogSize(paths.logFile);
    this.#unreadLogOffset ??= this.#logOffset;
    this.#startedAtMs = monotonicMs();
    const args = settings.flatMap(setting => ['-c', setting]);
    this.#postmaster = await spawnPostmaster(provider, account, paths, args);
    void this.#postmaster.exited.then(() => (this.#postmaster = null));
  }

  /** Keeps the copy's server running, and reports lag and obstacle. */
  async #observe(): Promise<Observation> {
    const { logFile, dataDirectory } = this.#spec.paths;
    await this.#readLog();
    const answer = await this.#query(connection => readStreamStatus(connection, this.#slotName)).catch(
      (error: Error) => error,
    );
    const [status, error] = answer instanceof Error ? [null, answer] : [answer, null];
    const isRefused = error !== null && toSourceServerFault(this.#source, error).code === 'login';
    this.#hasRunUnfollowed ||= !this.#isStreaming && (status !== null || isRefused);
    let obstacle =
      error &&
      (isRefused
        ? describeRefusedLogin(error.message)
        : `does not answer (${error.message}). The copy continues when it is back`);
    if (status?.hasSlot === false) await this.#renewSlot();
    if (status !== null) this.#recordStatus(status);
    const sharing = await this.#stopIfTablespaceIsShared();
    obstacle = sharing ?? obstacle;
    if (sharing === null && this.#postmaster === null && monotonicMs() - this.#startedAtMs > RESTART_DELAY_MS)
      await this.#start();
    if (this.#hasDiverged) obstacle ??= DIVERGED_OBSTACLE;
    if (status?.copy) this.#logOffset = await readLogSize(logFile);
    // A copy also does not stream while it replays the WAL that it has, which may take long.
    else obstacle ??= describeStreamError(await readLogTail(logFile, this.#logOffset));
    const damage = await readWrongCopyMark(dataDirectory);
    if (damage !== null) obstacle = `must be copied again. The copy has crashed, and ${damage}`;
    this.#options.onObstacle(obstacle);
    this.#options.onLag(status?.copy ? Math.max(0, Number(status.flushedLsn - status.copy.replayedLsn)) : null);
    // A server that is starting or stopping says so in an error.
    return { status, obstacle, isRunning: status !== null || isRefused || error?.cause instanceof pg.DatabaseError };
  }

  async #readLog(): Promise<void> {
    if (this.#unreadLogOffset === null) return;
    const { text, endOffset } = await readLogFromOffset(this.#spec.paths.logFile, this.#unreadLogOffset);
    this.#unreadLogOffset = endOffset;
    for (const event of text.match(STREAM_EVENT_PATTERN) ?? []) {
      this.#isStreaming = event.includes('started');
      if (this.#isStreaming) this.#hasRunUnfollowed = false;
    }
    this.#hasDiverged ||= DIVERGED_PATTERN.test(text);
  }

  #recordStatus(status: StreamStatus): void {
    const [before, now] = [this.#replayedLsn, status.copy?.replayedLsn ?? null];
    // A source that was restored from a snapshot stays on its timeline, so only its position gives it away.
    if (before !== null && !status.isReplica && status.flushedLsn < before) this.#hasDiverged = true;
    else if (before !== null && now !== null && now > before) this.#hasDiverged = false;
    this.#replayedLsn = now ?? before;
    this.#lastStatus = status;
  }

  /**
   * A copy on the source's machine replays CREATE TABLESPACE with the source's directory, and would write to the
   * source's files. Its server is then killed, because a shutdown writes the buffers. Returns the obstacle, or null.
   */
  async #stopIfTablespaceIsShared(): Promise<string | null> {
    const { dataDirectory } = this.#spec.paths;
    if (!this.#lastStatus?.dataDirectory) return null;
    const ofSource = new Set(
      (await listLinkedTablespaces(this.#lastStatus.dataDirectory)).map(({ location }) => location),
    );
    const shared = (await listLinkedTablespaces(dataDirectory)).find(({ location }) => ofSource.has(location));
    if (shared === undefined) return null;
    if (this.#postmaster !== null) await killLeftoverServer(dataDirectory);
    return `has a new tablespace in ${shared.location}, which the copy on the same machine would share, so the copy has stopped. Check its tables, for example with pg_amcheck. Then drop the tablespace, or give the copy up and start it again`;
  }

  async #renewSlot(): Promise<void> {
    // After a failure, the copy's log names the missing slot.
    if (await succeeds(this.#query(connection => ensureSlot(connection, this.#slotName))))
      this.#options.onNote?.(
        `Warning: the slot ${this.#slotName} was lost on the old server, and was created again. Patroni drops idle slots that its ignore_slots does not cover, and max_slot_wal_keep_size limits them`,
      );
  }

  /** Waits until the copy has replayed everything that the source has by now. */
  async #catchUp(): Promise<CatchUpOutcome> {
    const { signal } = this.#options;
    let target: CatchUpTarget | null = null;
    let progress = 0n;
    let [answeredAtMs, advancedAtMs] = [monotonicMs(), monotonicMs()];
    for (; ; await sleep(POLL_MS)) {
      signal?.throwIfAborted();
      const { status, obstacle, isRunning } = await this.#observe();
      if (status === null) {
        if (monotonicMs() - answeredAtMs <= UNRESPONSIVE_TIMEOUT_MS) continue;
        if (isRunning && this.#judge({ end: null, isUnreadable: true }).kind === 'refused')
          return { kind: 'refused', reason: obstacle! };
        return await this.#decideWithoutSource();
      }
      answeredAtMs = monotonicMs();
      const end = status.isCutOff ? null : status.isReplica ? 'replica-position' : 'marker';
      if (this.#judge({ end }).kind === 'refused') return { kind: 'refused', reason: CUT_OFF_REFUSAL };
      if (target?.isReplica !== status.isReplica) target = await this.#chooseTarget(status).catch(() => null);
      else if (status.copy !== null) {
        const { replayedLsn } = status.copy;
        const { marker } = target;
        if (marker !== null) target.lsn ??= await findMarker(this.#spec.paths.dataDirectory, marker).catch(() => null);
        if (target.lsn === null && replayedLsn >= marker!.toLsn) return { kind: 'refused', reason: DIVERGED_OBSTACLE };
        if (target.lsn !== null && replayedLsn >= target.lsn && obstacle === null) {
          const doubt = status.isReplica ? REPLICA_DOUBT : null;
          return { kind: 'caught-up', doubt };
        }
        if (replayedLsn > progress) [progress, advancedAtMs] = [replayedLsn, answeredAtMs];
      }
      if (answeredAtMs - advancedAtMs > STALL_TIMEOUT_MS)
        return { kind: 'refused', reason: obstacle ?? 'is ahead of the copy, which still replays earlier WAL: wait' };
    }
  }

  async #chooseTarget({ isReplica, flushedLsn }: StreamStatus): Promise<CatchUpTarget> {
    const marker = isReplica ? null : await this.#query(writeMarker);
    if (marker !== null) this.#options.onMarker?.(marker);
    return { isReplica, marker, lsn: isReplica ? flushedLsn : null };
  }

  #judge(facts: TakeoverFacts): TakeoverVerdict {
    const command = this.#options.getCommand();
    const isForced = command === 'force-switch';
    const confirmsShutdown = command === 'confirmed-switch';
    return judgeTakeover(facts, { acceptsSplit: isForced, acceptsLoss: isForced, confirmsShutdown });
  }

  /**
   * A source that shuts down cleanly first sends all its WAL, so nothing from before is missing if the copy's WAL ends
   * with a shutdown checkpoint. Only the operator can tell whether the source has run again since. The copy's control
   * file names its last checkpoint only after a shutdown.
   */
  async #decideWithoutSource(): Promise<CatchUpOutcome> {
    const { dataDirectory } = this.#spec.paths;
    const sharing = await this.#stopIfTablespaceIsShared();
    if (sharing !== null) return { kind: 'refused', reason: sharing };
    if (this.#postmaster !== null) await shutDownPostmaster(this.#postmaster);
    const atMs = await readLastRecordTime(dataDirectory).catch(() => null);
    const time = atMs === null ? 'an unknown time' : formatIsoTime(atMs);
    const unchecked = `could not be checked for writes after the copy's last record, of ${time}`;
    // The operator's last resort must not depend on files that may be damaged.
    if (this.#judge({ end: null }).kind === 'ready') return { kind: 'source-gone', doubt: unchecked };
    const { checkpointLsn, redoLsn } = await readControlFile(dataDirectory);
    const walEnd = await readWalEndFromFiles(dataDirectory);
    const endsWithShutdown =
      checkpointLsn === redoLsn &&
      walEnd !== null &&
      walEnd.lsn >= (this.#lastStatus?.flushedLsn ?? 0n) &&
      isShutdownCheckpointLastRecord(checkpointLsn, walEnd.lsn) &&
      (await readWrongCopyMark(dataDirectory)) === null;
    const end = endsWithShutdown ? 'earlier-shutdown' : null;
    const verdict = this.#judge({ end, hasRunUnfollowed: this.#hasRunUnfollowed });
    const reason = `does not answer, and could not be checked for writes after its clean shutdown of ${time}`;
    if (verdict.kind === 'ready')
      return { kind: 'source-gone', doubt: this.#lastStatus?.isReplica ? REPLICA_DOUBT : reason };
    if (verdict.objection === 'unconfirmed') return { kind: 'refused', reason, needsConfirmation: true };
    const fact = endsWithShutdown ? 'It has run since' : 'That record is no clean shutdown';
    const remedy = 'start it again, or use --accept-data-loss if it is lost for good';
    return { kind: 'refused', reason: `does not answer, and ${unchecked}. ${fact}: ${remedy}` };
  }

  #query<T>(use: (connection: Connection) => Promise<T>): Promise<T> {
    return this.#connections.use(this.#source, 'cached', QUERY_TIMEOUT_MS, use);
  }
}

/** Returns the obstacle for a source that answers a login with this error. */
export const describeRefusedLogin = (error: string): string =>
  `runs, but refuses the copy's login (${error}), so it may have writes that the copy lacks: let that role log in as before`;

interface Observation {
  /** Null if the source cannot be queried. */
  readonly status: StreamStatus | null;
  readonly obstacle: string | null;
  /** True if the source has answered anything, even with an error. */
  readonly isRunning: boolean;
}

interface CatchUpTarget extends Pick<StreamStatus, 'isReplica'> {
  /** Null for a replica, which cannot write one. */
  readonly marker: Marker | null;
  /** The position that the copy must replay. Null until the copy's WAL has the marker. */
  lsn: Lsn | null;
}

type CatchUpOutcome =
  | ({ readonly kind: 'caught-up' } & Cutover)
  /** The source does not answer, and the operator has confirmed its clean shutdown or accepted the loss. */
  | ({ readonly kind: 'source-gone' } & Cutover)
  | { readonly kind: 'refused'; readonly reason: string; readonly needsConfirmation?: boolean };

/** Returns the obstacle that the log of a copy that does not stream shows, or null. */
function describeStreamError(log: string): string | null {
  const errors = log.match(/(?<=(FATAL|PANIC): +)(?!terminating walreceiver process)\S.*/g);
  const error = errors?.at(-1);
  if (error === undefined) return null;
  return error.includes('has already been removed')
    ? `has removed WAL that the copy needs (${error}). Put that segment and the later ones from its archive into the copy's pg_wal, or give the copy up`
    : `cannot be followed: the copy's PostgreSQL reports "${error}". The copy keeps trying`;
}

interface StreamStatus {
  /** The end of the WAL that the source has flushed. */
  readonly flushedLsn: Lsn;
  /** Null if the copy is not streaming. */
  readonly copy: { readonly replayedLsn: Lsn } | null;
  readonly hasSlot: boolean;
  readonly isReplica: boolean;
  /** True if the source is a replica that does not stream. */
  readonly isCutOff: boolean;
  /** The path on the source's machine. Null if the role may not see it. */
  readonly dataDirectory: string | null;
}

async function readStreamStatus(connection: Connection, slotName: string): Promise<StreamStatus> {
  // A standby reports no received position until it has streamed, and after a restart one below the replayed position.
  const positionSql = `CASE WHEN pg_catalog.pg_is_in_recovery()
    THEN greatest(pg_catalog.pg_last_wal_receive_lsn(), pg_catalog.pg_last_wal_replay_lsn()) ELSE pg_catalog.pg_current_wal_flush_lsn() END`;
  const [[row] = []] = await connection.query(
    `SELECT ${positionSql} AS flushed, r.replay_lsn,
      pg_catalog.pg_is_in_recovery() AS is_replica, (SELECT status FROM pg_catalog.pg_stat_wal_receiver) AS receiver,
      (SELECT setting FROM pg_catalog.pg_settings WHERE name = 'data_directory') AS directory,
      s.slot_name IS NOT NULL AND s.wal_status IS DISTINCT FROM 'lost' AS has_slot
    FROM (SELECT) one LEFT JOIN pg_catalog.pg_replication_slots s ON s.slot_name = '${slotName}'
      LEFT JOIN pg_catalog.pg_stat_replication r ON r.pid = s.active_pid`,
  );
  const { flushed, replay_lsn: replayed, has_slot: hasSlot } = row ?? {};
  const isReplica = row?.['is_replica'] === 't';
  return {
    flushedLsn: endOfLastRecord(parseLsn(flushed ?? '')),
    copy: replayed ? { replayedLsn: parseLsn(replayed) } : null,
    hasSlot: hasSlot === 't',
    isReplica,
    isCutOff: isReplica && row?.['receiver'] !== 'streaming',
    dataDirectory: row?.['directory'] ?? null,
  };
}

/**
 * Requests a fast shutdown and waits for it. Falls back to an immediate shutdown if it stops making progress. Throws
 * `fence-incomplete` if that does not end either.
 */
export async function shutDownPostmaster(postmaster: Postmaster): Promise<void> {
  trySignal(postmaster.pid, 'SIGINT');
  if (!(await waitWhileProgressing(postmaster.pid, postmaster.exited, SHUTDOWN_TIMEOUT_MS)))
    trySignal(postmaster.pid, 'SIGQUIT');
  await waitForExit(postmaster, IMMEDIATE_SHUTDOWN_TIMEOUT_MS);
}
