// Keeps a physical import up to date by running the copy as a standby of its source, until the operator requests the
// cutover (`understudy switch`) and the copy has caught up.

import { randomBytes } from 'node:crypto';
import { rm } from 'node:fs/promises';
import { join } from 'node:path';
import { endOfLastRecord, type Lsn, parseLsn } from '@understudy/core/cluster';
import type { Connection, Endpoint } from '../client/connection.ts';
import { ConnectionCache } from '../client/connection-cache.ts';
import { grantStreaming, passfilePath, revokeStreaming } from '../config/passfile.ts';
import { ISOLATED_REPLICATION, type Upstream } from '../config/settings.ts';
import { writeSettings } from '../config/settings-files.ts';
import type { ServerSpec } from '../config/spec.ts';
import { readControlFile } from '../formats/control-file.ts';
import { readWalEnd } from '../formats/wal-reader.ts';
import { logSize, logTail } from '../instance/log-file.ts';
import { type Postmaster, spawnPostmaster } from '../instance/postmaster.ts';
import { isLastRecord } from '../instance/standby-source.ts';
import { PostgresError } from '../os/errors.ts';
import { writeFileAtomically } from '../os/files.ts';
import { monotonicMs, pollUntil } from '../os/wait.ts';

/** The operator's instruction to a copy that is following its source. `follow` keeps streaming, and `switch` requests the cutover. `force-switch` requests it even if the source is unreachable and its last writes may be missing. */
export type FollowCommand = 'follow' | 'switch' | 'force-switch';

/** Callbacks that report on and control a copy while it follows its source. */
export interface FollowOptions {
  /** Called when the copy starts following. */
  readonly onBegin: () => void;
  /** Called about once a second with the WAL bytes that the copy lacks, or null while it is not streaming. */
  readonly onLag: (lagBytes: number | null) => void;
  /** Polled frequently for the operator's current instruction. */
  readonly getCommand: () => FollowCommand;
  /** Called when a requested cutover is refused because it could lose data. The copy keeps following. `reason` is worded to follow the source server's name, as in "does not answer, …". */
  readonly onRefused: (reason: string) => void;
  readonly signal?: AbortSignal;
}

const POLL_MS = 100;
const REPORT_INTERVAL_MS = 1000;
const QUERY_TIMEOUT_MS = 5000;
/** How long streaming may keep failing to start. */
const STREAM_START_TIMEOUT_MS = 15_000;
/** How long the source may be unresponsive after the cutover was requested. */
const UNRESPONSIVE_TIMEOUT_MS = 5_000;
const SHUTDOWN_TIMEOUT_MS = 300_000;

/**
 * Runs the copy in `directory` as a standby of its source, without accepting connections. Shuts it down once the
 * cutover has been requested and it has all WAL written until then.
 *
 * `onStreaming` is called when streaming has started. From then on only `wal_keep_size` retains WAL for the copy,
 * because a slot would fill the source's disk if this process died.
 *
 * @returns The number of client sessions still open on the source. Their later writes are not in the copy.
 * @throws `clone-failed`, `start-failed`, and the signal's reason.
 */
export async function followSource(
  spec: ServerSpec,
  source: Endpoint,
  directory: string,
  following: FollowOptions,
  onStreaming: () => void,
): Promise<number> {
  const { account, paths, provider, settings } = spec;
  // The name is random, because other imports may be copying the same server.
  const name = `understudy_copy_${randomBytes(4).toString('hex')}`;
  const upstream: Upstream = {
    host: source.host,
    port: source.port,
    applicationName: name,
    slotName: null,
    source: {
      hosts: [{ host: source.host, port: source.port }],
      user: source.user ?? null,
      tls: source.tls && 'mode' in source.tls ? source.tls : null,
    },
  };
  const files = {
    account,
    dataDirectory: directory,
    major: provider.version.major,
    settings,
    passfile: passfilePath(paths.passfileDirectory, name),
  };
  await writeSettings({ ...files, replication: { ...ISOLATED_REPLICATION, upstream } });
  await writeFileAtomically(account, join(directory, 'standby.signal'), '');
  grantStreaming(account, paths.passfileDirectory, name, source.password);
  following.onBegin();
  let result: FollowResult | null = null;
  try {
    do {
      const logOffset = await logSize(paths.logFile);
      const postmaster = await spawnPostmaster(
        provider,
        account,
        { ...paths, dataDirectory: directory, configFile: null },
        [],
        NO_CONNECTIONS_ARGS,
      );
      try {
        const lastLsn = result?.lastLsn ?? 0n;
        const stream: StreamContext = {
          source,
          name,
          postmaster,
          lastLsn,
          log: () => logTail(paths.logFile, logOffset),
          onStreaming,
        };
        result = await streamUntilCutover(stream, following);
      } finally {
        await shutDownPostmaster(postmaster);
      }
    } while (!(await isComplete(result, directory, following)));
  } finally {
    revokeStreaming(paths.passfileDirectory);
  }
  await rm(join(directory, 'standby.signal'), { force: true });
  await writeSettings({ ...files, replication: ISOLATED_REPLICATION });
  return result.kind === 'caught-up' ? result.sessions : 0;
}

/**
 * Postmaster arguments for a copy that accepts no connections. Without hot standby, its limits need not be as high as
 * the source's. fsync is off, because the directory is synced before it becomes a member's data.
 */
export const NO_CONNECTIONS_ARGS: readonly string[] = [
  '-c',
  'hot_standby=off',
  '-c',
  'listen_addresses=',
  '-c',
  'fsync=off',
];

/** How following ended. `lastSourceLsn` is the source's WAL position when it last responded. */
type FollowResult = { readonly lastLsn: Lsn } & (
  | { readonly kind: 'caught-up'; readonly sessions: number }
  | { readonly kind: 'unresponsive' }
);

/** True if the cutover may proceed: the copy has caught up, the cutover is forced, or the source was shut down cleanly. A source that shuts down cleanly first sends all its WAL, so nothing is missing if the copy's WAL ends with a shutdown checkpoint. */
async function isComplete(
  result: FollowResult,
  directory: string,
  { getCommand, onRefused }: FollowOptions,
): Promise<boolean> {
  if (result.kind === 'caught-up' || getCommand() === 'force-switch') return true;
  const { checkpointLsn, redoLsn } = await readControlFile(directory);
  const end = await readWalEnd(directory);
  if (checkpointLsn === redoLsn && end !== null && end.lsn >= result.lastLsn && isLastRecord(checkpointLsn, end.lsn))
    return true;
  onRefused(
    'does not answer, and its last writes may not have arrived: start it again, or use --accept-data-loss if it is lost for good',
  );
  return false;
}

interface StreamContext {
  readonly source: Endpoint;
  /** The copy's application_name. */
  readonly name: string;
  readonly postmaster: Postmaster;
  /** The source's last known position from an earlier run of the copy. */
  readonly lastLsn: Lsn;
  /** Returns the tail of the copy's log. */
  readonly log: () => Promise<string>;
  readonly onStreaming: () => void;
}

async function streamUntilCutover(
  { source, name, postmaster, log, onStreaming, ...before }: StreamContext,
  following: FollowOptions,
): Promise<FollowResult> {
  const { onLag, signal, getCommand } = following;
  const connections = new ConnectionCache();
  let exited = false;
  void postmaster.exited.then(() => (exited = true));
  /** The source's position when the cutover was requested. The copy must reach it. */
  let cutoverLsn: Lsn | null = null;
  let { lastLsn } = before;
  let unresponsiveSinceMs: number | null = null;
  let refusedSinceMs: number | null = null;
  let reportedAtMs = Number.NEGATIVE_INFINITY;
  const poll = async (): Promise<FollowResult | null> => {
    if (exited)
      throw new PostgresError('start-failed', 'the copy could not follow its server', { detail: await log() });
    const isCutoverRequested = getCommand() !== 'follow';
    const now = monotonicMs();
    if (!isCutoverRequested && now - reportedAtMs < REPORT_INTERVAL_MS) return null;
    reportedAtMs = now;
    const status = await connections
      .use(source, 'kept', QUERY_TIMEOUT_MS, connection => readStreamStatus(connection, name))
      .catch(() => null);
    if (status === null) {
      unresponsiveSinceMs = isCutoverRequested ? (unresponsiveSinceMs ?? now) : null;
      onLag(null);
      return unresponsiveSinceMs !== null && monotonicMs() - unresponsiveSinceMs > UNRESPONSIVE_TIMEOUT_MS
        ? { kind: 'unresponsive', lastLsn }
        : null;
    }
    unresponsiveSinceMs = null;
    lastLsn = status.lsn;
    if (status.flushedLsn === null) {
      // The copy first replays the WAL from the base backup, which may take a long time.
      const logText = await log();
      if (logText.includes('has already been removed'))
        throw new PostgresError('clone-failed', WAL_REMOVED, { detail: logText });
      refusedSinceMs = logText.includes('FATAL') ? (refusedSinceMs ?? now) : null;
      if (refusedSinceMs !== null && now - refusedSinceMs > STREAM_START_TIMEOUT_MS)
        throw new PostgresError('clone-failed', 'the copy does not get any WAL from the server', { detail: logText });
      onLag(null);
      return null;
    }
    refusedSinceMs = null;
    onStreaming();
    if (isCutoverRequested) cutoverLsn ??= status.lsn;
    // If the source has no client sessions left, the last client may have written just before it disconnected. In that case wait for the source's current position, not only for the position at the time of the request.
    const needed = status.sessions === 0 ? status.lsn : cutoverLsn;
    if (isCutoverRequested && needed !== null && status.flushedLsn >= needed)
      return { kind: 'caught-up', sessions: status.sessions, lastLsn };
    onLag(Number(status.lsn > status.flushedLsn ? status.lsn - status.flushedLsn : 0n));
    return null;
  };
  try {
    return (await pollUntil(poll, {
      intervalMs: POLL_MS,
      timeoutMs: Number.POSITIVE_INFINITY,
      ...(signal && { signal }),
    }))!;
  } finally {
    connections.closeAll();
  }
}

const WAL_REMOVED =
  'the connection was interrupted for so long that the server has removed WAL that the copy needs: set wal_keep_size there (a reload is enough) and copy it again';

interface StreamStatus {
  /** The end of the last record written on the source. */
  readonly lsn: Lsn;
  /** The position that the copy has flushed, or null if it is not streaming. */
  readonly flushedLsn: Lsn | null;
  /** The number of client sessions on the source. */
  readonly sessions: number;
}

async function readStreamStatus(connection: Connection, name: string): Promise<StreamStatus> {
  const [rows] = await connection.query(
    `SELECT CASE WHEN pg_catalog.pg_is_in_recovery() THEN pg_catalog.pg_last_wal_receive_lsn() ELSE pg_catalog.pg_current_wal_insert_lsn() END AS lsn,
        (SELECT pg_catalog.max(flush_lsn) FROM pg_catalog.pg_stat_replication WHERE application_name = '${name}') AS held,
        (SELECT pg_catalog.count(*) FROM pg_catalog.pg_stat_activity WHERE backend_type = 'client backend' AND pid <> pg_catalog.pg_backend_pid()) AS sessions`,
  );
  const row = rows?.[0];
  return {
    lsn: endOfLastRecord(parseLsn(row?.['lsn'] ?? '0/0')),
    flushedLsn: row?.['held'] ? parseLsn(row['held']) : null,
    sessions: Number(row?.['sessions']),
  };
}

/** Requests a fast shutdown and waits for it. Falls back to an immediate shutdown if it takes too long. */
export async function shutDownPostmaster(postmaster: Postmaster): Promise<void> {
  const signalTo = (signal: NodeJS.Signals): void => {
    try {
      process.kill(postmaster.pid, signal);
    } catch {
      // The postmaster has already exited.
    }
  };
  signalTo('SIGINT');
  const timer = setTimeout(() => signalTo('SIGQUIT'), SHUTDOWN_TIMEOUT_MS);
  await postmaster.exited;
  clearTimeout(timer);
}
