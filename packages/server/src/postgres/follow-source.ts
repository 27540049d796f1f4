// Keeps a physical import up to date by running the copy as a standby of its source, until the operator requests the cutover (`understudy switch`) and the copy has caught up.

import { randomBytes } from 'node:crypto';
import { rm } from 'node:fs/promises';
import { join } from 'node:path';
import { endOfLastRecord, type Lsn, parseLsn } from '@understudy/core/cluster';
import type { Connection, Endpoint } from './connection.ts';
import { readControlFile } from './control-file.ts';
import { PostgresError } from './errors.ts';
import { writeFileAtomically } from './files.ts';
import { KeptConnections } from './kept-connections.ts';
import { logSize, logTail } from './log-file.ts';
import { grantStreaming, passfilePath, revokeStreaming } from './passfile.ts';
import { type Postmaster, spawnPostmaster } from './postmaster.ts';
import type { ServerSpec } from './replication.ts';
import { ISOLATED, type Upstream } from './settings.ts';
import { writeSettings } from './settings-files.ts';
import { isLastRecord } from './source.ts';
import { monotonicMs, pollUntil } from './wait.ts';
import { readWalEnd } from './wal-files.ts';

/** The operator's instruction to a copy that is following its source. `switch` requests the cutover, and `force-switch` also accepts that the source is lost. */
export type FollowWish = 'follow' | 'switch' | 'switch-as-it-is';

/** Callbacks that report on and control a copy while it follows its source. */
export interface Following {
  /** Called when the copy starts following. */
  readonly onBegin: () => void;
  /** Called about once a second with the WAL bytes that the copy lacks, or null while it is not streaming. */
  readonly onLag: (lagBytes: number | null) => void;
  /** Polled frequently for the operator's current instruction. */
  readonly wish: () => FollowWish;
  /** Called when a requested cutover could lose data. The copy keeps following. `reason` continues a sentence that starts with the server's name. */
  readonly onRefused: (why: string) => void;
  readonly signal?: AbortSignal;
}

const POLL_MS = 100;
const TELL_EVERY_MS = 1000;
const LOOK_DEADLINE_MS = 5000;
/** How long streaming may keep failing to start. */
const REFUSED_LIMIT_MS = 15_000;
/** How long the source may be unresponsive after the cutover was requested. */
const SILENT_LIMIT_MS = 5_000;
const SHUTDOWN_LIMIT_MS = 300_000;

/**
 * Runs the copy in `directory` as a standby of its source, without accepting connections. Shuts it down once the cutover has been requested and it has all WAL written until then.
 *
 * `onStreaming` is called when streaming has started. From then on only `wal_keep_size` retains WAL for the copy, because a slot would fill the source's disk if this process died.
 *
 * @returns The number of client sessions still open on the source. Their later writes are not in the copy.
 * @throws `clone-failed`, `start-failed`, and the signal's reason.
 */
export async function followSource(
  spec: ServerSpec,
  source: Endpoint,
  directory: string,
  following: Following,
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
  await writeSettings({ ...files, replication: { ...ISOLATED, upstream } });
  await writeFileAtomically(account, join(directory, 'standby.signal'), '');
  grantStreaming(account, paths.passfileDirectory, name, source.password);
  following.onBegin();
  let ending: Ending | null = null;
  try {
    do {
      const logOffset = await logSize(paths.logFile);
      const postmaster = await spawnPostmaster(provider, account, { ...paths, dataDirectory: directory, configFile: null }, [], CLOSED);
      try {
        const lastLsn = ending?.lastLsn ?? 0n;
        const stream: Stream = { source, name, postmaster, lastLsn, log: () => logTail(paths.logFile, logOffset), onStreaming };
        ending = await untilOver(stream, following);
      } finally {
        await shutDown(postmaster);
      }
    } while (!(await isComplete(ending, directory, following)));
  } finally {
    revokeStreaming(paths.passfileDirectory);
  }
  await rm(join(directory, 'standby.signal'), { force: true });
  await writeSettings({ ...files, replication: ISOLATED });
  return ending.kind === 'has-everything' ? ending.sessions : 0;
}

/** Postmaster arguments for a copy that accepts no connections. Without hot standby, its limits need not be as high as the source's. fsync is off, because the directory is synced before it becomes a member's data. */
export const CLOSED: readonly string[] = ['-c', 'hot_standby=off', '-c', 'listen_addresses=', '-c', 'fsync=off'];

/** How following ended. `lastLsn` is the source's position at its last response. */
type Ending = { readonly lastLsn: Lsn } & ({ readonly kind: 'has-everything'; readonly sessions: number } | { readonly kind: 'silent' });

/** True if the cutover may proceed. An unresponsive source that was shut down cleanly has sent all its WAL, ending with a shutdown checkpoint (see endsWithShutdown), so nothing is missing. */
async function isComplete(ending: Ending, directory: string, { wish, onRefused }: Following): Promise<boolean> {
  if (ending.kind === 'has-everything' || wish() === 'switch-as-it-is') return true;
  const { checkpointLsn, redoLsn } = await readControlFile(directory);
  const end = await readWalEnd(directory);
  if (checkpointLsn === redoLsn && end !== null && end.lsn >= ending.lastLsn && isLastRecord(checkpointLsn, end.lsn)) return true;
  onRefused('does not answer, and its last writes may not have arrived: start it again, or use --accept-data-loss if it is lost for good');
  return false;
}

interface Stream {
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

async function untilOver({ source, name, postmaster, log, onStreaming, ...before }: Stream, following: Following): Promise<Ending> {
  const { onLag, signal, wish } = following;
  const kept = new KeptConnections();
  let exited = false;
  void postmaster.exited.then(() => (exited = true));
  /** The source's position when the cutover was requested. The copy must reach it. */
  let asked: Lsn | null = null;
  let { lastLsn } = before;
  let silentSinceMs: number | null = null;
  let refusedSinceMs: number | null = null;
  let toldAtMs = Number.NEGATIVE_INFINITY;
  const look = async (): Promise<Ending | null> => {
    if (exited) throw new PostgresError('start-failed', 'the copy could not follow its server', { detail: await log() });
    const isAsked = wish() !== 'follow';
    const now = monotonicMs();
    if (!isAsked && now - toldAtMs < TELL_EVERY_MS) return null;
    toldAtMs = now;
    const seen = await kept.use(source, 'kept', LOOK_DEADLINE_MS, connection => lookAtStream(connection, name)).catch(() => null);
    if (seen === null) {
      silentSinceMs = isAsked ? (silentSinceMs ?? now) : null;
      onLag(null);
      return silentSinceMs !== null && monotonicMs() - silentSinceMs > SILENT_LIMIT_MS ? { kind: 'silent', lastLsn } : null;
    }
    silentSinceMs = null;
    lastLsn = seen.lsn;
    if (seen.heldLsn === null) {
      // The copy first replays the WAL from the base backup, which may take a long time.
      const said = await log();
      if (said.includes('has already been removed')) throw new PostgresError('clone-failed', WAL_REMOVED, { detail: said });
      refusedSinceMs = said.includes('FATAL') ? (refusedSinceMs ?? now) : null;
      if (refusedSinceMs !== null && now - refusedSinceMs > REFUSED_LIMIT_MS)
        throw new PostgresError('clone-failed', 'the copy does not get any WAL from the server', { detail: said });
      onLag(null);
      return null;
    }
    refusedSinceMs = null;
    onStreaming();
    if (isAsked) asked ??= seen.lsn;
    // If no client is connected any more, one may have written until just now, so wait for the current position.
    const needed = seen.sessions === 0 ? seen.lsn : asked;
    if (isAsked && needed !== null && seen.heldLsn >= needed) return { kind: 'has-everything', sessions: seen.sessions, lastLsn };
    onLag(Number(seen.lsn > seen.heldLsn ? seen.lsn - seen.heldLsn : 0n));
    return null;
  };
  try {
    return (await pollUntil(look, { intervalMs: POLL_MS, deadlineMs: Number.POSITIVE_INFINITY, ...(signal && { signal }) }))!;
  } finally {
    kept.drop();
  }
}

const WAL_REMOVED =
  'the connection was interrupted for so long that the server has removed WAL that the copy needs: set wal_keep_size there (a reload is enough) and copy it again';

interface SeenStream {
  /** The end of the last record written on the source. */
  readonly lsn: Lsn;
  /** The position that the copy has flushed, or null if it is not streaming. */
  readonly heldLsn: Lsn | null;
  /** The number of client sessions on the source. */
  readonly sessions: number;
}

async function lookAtStream(connection: Connection, name: string): Promise<SeenStream> {
  const [rows] = await connection.query(
    `SELECT CASE WHEN pg_catalog.pg_is_in_recovery() THEN pg_catalog.pg_last_wal_receive_lsn() ELSE pg_catalog.pg_current_wal_insert_lsn() END AS lsn,
        (SELECT pg_catalog.max(flush_lsn) FROM pg_catalog.pg_stat_replication WHERE application_name = '${name}') AS held,
        (SELECT pg_catalog.count(*) FROM pg_catalog.pg_stat_activity WHERE backend_type = 'client backend' AND pid <> pg_catalog.pg_backend_pid()) AS sessions`,
  );
  const row = rows?.[0];
  return {
    lsn: endOfLastRecord(parseLsn(row?.['lsn'] ?? '0/0')),
    heldLsn: row?.['held'] ? parseLsn(row['held']) : null,
    sessions: Number(row?.['sessions']),
  };
}

/** Requests a fast shutdown and waits for it. Falls back to an immediate shutdown if it takes too long. */
export async function shutDown(postmaster: Postmaster): Promise<void> {
  const signalTo = (signal: NodeJS.Signals): void => {
    try {
      process.kill(postmaster.pid, signal);
    } catch {
      // The postmaster has already exited.
    }
  };
  signalTo('SIGINT');
  const timer = setTimeout(() => signalTo('SIGQUIT'), SHUTDOWN_LIMIT_MS);
  await postmaster.exited;
  clearTimeout(timer);
}
