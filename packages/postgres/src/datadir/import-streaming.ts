// Keeps a physical import up to date. The imported data directory (the copy) runs as a standby of the server that it
// was copied from (the source). Streaming ends when the operator has requested the cutover (`understudy cluster
// finish-import`) and the copy has caught up.

import { randomBytes } from 'node:crypto';
import { join } from 'node:path';
import { endOfLastRecord, type Lsn, PostgresError, parseLsn } from '@understudy/core/cluster';
import { monotonicMs, pollUntil, trySignal, waitWhileProgressing, writeFileAtomically } from '@understudy/os';
import { rm } from '@understudy/os/fs';
import type { Connection, Endpoint } from '../client/connection.ts';
import { ConnectionCache } from '../client/connection-cache.ts';
import { passfilePath, removePassfiles, writePassfile } from '../config/passfile.ts';
import { computeRecoverySettings } from '../config/recovery-settings.ts';
import { ISOLATED_REPLICATION_SETTINGS, type Upstream } from '../config/settings.ts';
import { writeManagedSettingsFiles } from '../config/settings-files.ts';
import type { ServerSpec } from '../config/spec.ts';
import { readControlFile } from '../formats/control-file.ts';
import { readWalEndFromFiles } from '../formats/wal-reader.ts';
import { readLogSize, readLogTail } from '../instance/log-file.ts';
import { type Postmaster, spawnPostmaster, waitForExit } from '../instance/postmaster.ts';
import { isShutdownCheckpointLastRecord } from '../instance/standby-source.ts';

/**
 * The operator's current instruction for an import:
 *
 * - `follow`: keep streaming from the source.
 * - `switch`: cut over once the copy has caught up.
 * - `force-switch`: cut over even if the source is unreachable and its last writes may be missing.
 */
export type ImportCutoverCommand = 'follow' | 'switch' | 'force-switch';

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
  /** Polled frequently for the operator's current instruction. */
  readonly getCommand: () => ImportCutoverCommand;
  /** Called when a request has passed every check. Returns true if it was a dry run, so the copy keeps streaming. */
  readonly answerDryRun?: () => boolean;
  /** Called once for each requested cutover, before the position that the copy must reach is read. Never rejects. */
  readonly beforeCutover: () => Promise<void>;
  /**
   * Called when a requested cutover is refused because it could lose data. The copy then resumes streaming. `reason`
   * continues a sentence that begins with the source's name, for example "does not answer, …".
   */
  readonly onCutoverRefused: (reason: string) => Promise<void>;
  readonly signal?: AbortSignal;
}

const POLL_MS = 100;
const REPORT_INTERVAL_MS = 1000;
const QUERY_TIMEOUT_MS = 5000;
/** The import fails if the copy's attempts to start streaming keep failing for this long. */
const STREAM_START_TIMEOUT_MS = 15_000;
/**
 * Once the cutover has been requested, polling stops if the source does not respond for this long. `canCutOver` then
 * decides whether the cutover may proceed.
 */
const UNRESPONSIVE_TIMEOUT_MS = 5_000;
const SHUTDOWN_TIMEOUT_MS = 300_000;

/**
 * Runs the copy in `directory` as a standby of the source. The copy accepts no connections. It is shut down once the
 * cutover has been requested and all WAL written before the request has arrived.
 *
 * `onStreaming` is called when streaming has started. From then on, the source retains WAL for the copy only through
 * `wal_keep_size`. No slot is used, because a slot would fill the source's disk if this process died.
 *
 * @returns The number of client sessions still open on the source. Their later writes are not in the copy.
 * @throws `clone-failed`, `start-failed`, and the signal's reason.
 */
export async function streamImportUntilCutover(
  spec: ServerSpec,
  source: Endpoint,
  directory: string,
  options: ImportStreamingOptions,
  onStreaming: () => void,
): Promise<number> {
  const { account, paths, provider, settings } = spec;
  // The name is random, because other imports may be copying the same server.
  const applicationName = `understudy_copy_${randomBytes(4).toString('hex')}`;
  const upstream: Upstream = {
    host: source.host,
    port: source.port,
    applicationName,
    slotName: null,
    source: {
      hosts: [{ host: source.host, port: source.port }],
      user: source.user ?? null,
      tls: source.tls && 'mode' in source.tls ? source.tls : null,
    },
  };
  const configInputs = {
    account,
    dataDirectory: directory,
    major: provider.version.major,
    settings,
    passfile: passfilePath(paths.passfileDirectory, applicationName),
  };
  await writeManagedSettingsFiles({ ...configInputs, replication: { ...ISOLATED_REPLICATION_SETTINGS, upstream } });
  await writeFileAtomically(account, join(directory, 'standby.signal'), '');
  await writePassfile(account, paths.passfileDirectory, applicationName, source.password);
  options.onBegin();
  let result: StreamingResult | null = null;
  try {
    do {
      const logOffset = await readLogSize(paths.logFile);
      const postmaster = await spawnPostmaster(
        provider,
        account,
        { ...paths, dataDirectory: directory, configFile: null },
        [],
        [
          ...NON_LISTENING_POSTMASTER_ARGS,
          ...(await computeRecoverySettings(spec, directory)).flatMap(setting => ['-c', setting]),
        ],
      );
      try {
        const lastSourceLsn = result?.lastSourceLsn ?? 0n;
        const stream: StreamContext = {
          source,
          applicationName,
          postmaster,
          lastSourceLsn,
          readLogTail: () => readLogTail(paths.logFile, logOffset),
          onStreaming,
        };
        result = await pollUntilCutover(stream, options);
      } finally {
        await shutDownPostmaster(postmaster);
      }
    } while (!(await canCutOver(result, directory, options)));
  } finally {
    await removePassfiles(paths.passfileDirectory);
  }
  await rm(join(directory, 'standby.signal'), { force: true });
  await writeManagedSettingsFiles({ ...configInputs, replication: ISOLATED_REPLICATION_SETTINGS });
  return result.kind === 'caught-up' ? result.clientSessions : 0;
}

/**
 * Postmaster arguments for a copy that accepts no connections. With hot standby off, limits such as max_connections
 * need not be as high as on the source. fsync is off, because the whole directory is synced before it becomes a
 * member's data directory.
 */
export const NON_LISTENING_POSTMASTER_ARGS: readonly string[] = [
  '-c',
  'hot_standby=off',
  '-c',
  'listen_addresses=',
  '-c',
  'fsync=off',
];

/** How streaming ended. `lastSourceLsn` is the last WAL position that the source reported. */
type StreamingResult = { readonly lastSourceLsn: Lsn } & (
  | { readonly kind: 'caught-up'; readonly clientSessions: number }
  | { readonly kind: 'unresponsive' }
);

/**
 * True if the cutover may proceed: the copy has caught up, the cutover is forced, or the source was shut down cleanly.
 * Otherwise calls `onCutoverRefused` and returns false.
 *
 * A source that shuts down cleanly first sends all its WAL, so nothing is missing if the copy's WAL ends with a
 * shutdown checkpoint.
 */
async function canCutOver(
  result: StreamingResult,
  directory: string,
  { getCommand, answerDryRun, onCutoverRefused }: ImportStreamingOptions,
): Promise<boolean> {
  if (result.kind === 'caught-up' || getCommand() === 'force-switch') return !answerDryRun?.();
  const { checkpointLsn, redoLsn } = await readControlFile(directory);
  const walEnd = await readWalEndFromFiles(directory);
  if (
    checkpointLsn === redoLsn &&
    walEnd !== null &&
    walEnd.lsn >= result.lastSourceLsn &&
    isShutdownCheckpointLastRecord(checkpointLsn, walEnd.lsn)
  )
    return !answerDryRun?.();
  await onCutoverRefused(
    'does not answer, and its last writes may not have arrived: start it again, or use --accept-data-loss if it is lost for good',
  );
  return false;
}

interface StreamContext {
  readonly source: Endpoint;
  /** The copy's application_name. */
  readonly applicationName: string;
  readonly postmaster: Postmaster;
  /**
   * The source's last known WAL position, carried over if the copy was restarted after a refused cutover. Otherwise 0.
   */
  readonly lastSourceLsn: Lsn;
  /** Returns the tail of the copy's log. */
  readonly readLogTail: () => Promise<string>;
  readonly onStreaming: () => void;
}

async function pollUntilCutover(
  { source, applicationName, postmaster, readLogTail, onStreaming, ...previousRun }: StreamContext,
  options: ImportStreamingOptions,
): Promise<StreamingResult> {
  const { onLag, signal, getCommand } = options;
  const connections = new ConnectionCache();
  let exited = false;
  void postmaster.exited.then(() => (exited = true));
  /** The source's position when the cutover was requested. The copy must reach it. */
  let cutoverLsn: Lsn | null = null;
  let isCutoverPrepared = false;
  let { lastSourceLsn } = previousRun;
  let unresponsiveSinceMs: number | null = null;
  let streamingFailedSinceMs: number | null = null;
  let reportedAtMs = Number.NEGATIVE_INFINITY;
  const poll = async (): Promise<StreamingResult | null> => {
    if (exited)
      throw new PostgresError('start-failed', 'the copy could not follow its server', { detail: await readLogTail() });
    const isCutoverRequested = getCommand() !== 'follow';
    const now = monotonicMs();
    if (!isCutoverRequested && now - reportedAtMs < REPORT_INTERVAL_MS) return null;
    reportedAtMs = now;
    const status = await connections
      .use(source, 'cached', QUERY_TIMEOUT_MS, connection => readStreamStatus(connection, applicationName))
      .catch(() => null);
    if (status === null) {
      unresponsiveSinceMs = isCutoverRequested ? (unresponsiveSinceMs ?? now) : null;
      onLag(null);
      return unresponsiveSinceMs !== null && monotonicMs() - unresponsiveSinceMs > UNRESPONSIVE_TIMEOUT_MS
        ? { kind: 'unresponsive', lastSourceLsn }
        : null;
    }
    unresponsiveSinceMs = null;
    lastSourceLsn = status.sourceLsn;
    if (status.flushedLsn === null) {
      // The copy is not streaming. That alone is no failure, because the copy first replays the WAL from the base
      // backup, which may take a long time. Check its log for errors.
      const logText = await readLogTail();
      if (logText.includes('has already been removed'))
        throw new PostgresError('clone-failed', WAL_REMOVED_MESSAGE, { detail: logText });
      streamingFailedSinceMs = logText.includes('FATAL') ? (streamingFailedSinceMs ?? now) : null;
      if (streamingFailedSinceMs !== null && now - streamingFailedSinceMs > STREAM_START_TIMEOUT_MS)
        throw new PostgresError('clone-failed', 'the copy does not get any WAL from the server', { detail: logText });
      onLag(null);
      return null;
    }
    streamingFailedSinceMs = null;
    onStreaming();
    if (isCutoverRequested && !isCutoverPrepared) {
      if (options.answerDryRun?.()) return null;
      await options.beforeCutover();
      isCutoverPrepared = true;
      return null;
    }
    if (isCutoverRequested) cutoverLsn ??= status.sourceLsn;
    // If the source has no client sessions left, the last client may have written just before it disconnected. In that
    // case wait for the source's current position, not only for the position at the time of the request.
    const targetLsn = status.clientSessions === 0 ? status.sourceLsn : cutoverLsn;
    if (isCutoverRequested && targetLsn !== null && status.flushedLsn >= targetLsn)
      return { kind: 'caught-up', clientSessions: status.clientSessions, lastSourceLsn };
    onLag(Number(status.sourceLsn > status.flushedLsn ? status.sourceLsn - status.flushedLsn : 0n));
    return null;
  };
  try {
    return (await pollUntil(poll, {
      intervalMs: POLL_MS,
      timeoutMs: Number.POSITIVE_INFINITY,
      ...(signal && { signal }),
    }))!;
  } finally {
    connections.closeIdle();
  }
}

const WAL_REMOVED_MESSAGE =
  'the connection was interrupted for so long that the server has removed WAL that the copy needs: set wal_keep_size there (a reload is enough) and copy it again';

interface StreamStatus {
  /** The end of the last WAL record that the source has written, or has received if the source is a standby. */
  readonly sourceLsn: Lsn;
  /** The position that the copy has flushed, or null if it is not streaming. */
  readonly flushedLsn: Lsn | null;
  /** The number of client sessions on the source. */
  readonly clientSessions: number;
}

async function readStreamStatus(connection: Connection, applicationName: string): Promise<StreamStatus> {
  // A standby reports no received position until it has streamed, and after a restart one below the replayed position.
  const [rows] = await connection.query(
    `SELECT CASE WHEN pg_catalog.pg_is_in_recovery() THEN greatest(pg_catalog.pg_last_wal_receive_lsn(), pg_catalog.pg_last_wal_replay_lsn()) ELSE pg_catalog.pg_current_wal_insert_lsn() END AS lsn,
        (SELECT pg_catalog.max(flush_lsn) FROM pg_catalog.pg_stat_replication WHERE application_name = '${applicationName}') AS held,
        (SELECT pg_catalog.count(*) FROM pg_catalog.pg_stat_activity WHERE backend_type = 'client backend' AND pid <> pg_catalog.pg_backend_pid()) AS sessions`,
  );
  const row = rows?.[0];
  return {
    sourceLsn: endOfLastRecord(parseLsn(row?.['lsn'] ?? '')),
    flushedLsn: row?.['held'] ? parseLsn(row['held']) : null,
    clientSessions: Number(row?.['sessions']),
  };
}

/** Requests a fast shutdown and waits for it. Falls back to an immediate shutdown if it stops making progress. */
export async function shutDownPostmaster(postmaster: Postmaster): Promise<void> {
  trySignal(postmaster.pid, 'SIGINT');
  if (!(await waitWhileProgressing(postmaster.pid, postmaster.exited, SHUTDOWN_TIMEOUT_MS)))
    trySignal(postmaster.pid, 'SIGQUIT');
  await waitForExit(postmaster);
}
