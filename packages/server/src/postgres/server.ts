import { join } from 'node:path';
import type { Lsn, PostgresSettings, ReplicaServer, ServerReport } from '@understudy/core/cluster';
import { forgetServer, releaseServer } from './adoption/release.ts';
import { changedCollations } from './collations.ts';
import { type Connection, type Endpoint, withConnection } from './connection.ts';
import { ClosedReplica, requestPromotion } from './closed-replica.ts';
import { asSuperuser, type Credentials } from './credentials.ts';
import { readControlFile } from './control-file.ts';
import { DiskProbe, type DiskReport } from './disk.ts';
import { PostgresError } from './errors.ts';
import { fenceServer } from './fence.ts';
import { greets } from './greet.ts';
import { type Freshness, KeptConnections } from './kept-connections.ts';
import { hasDataDirectory } from './layout.ts';
import { keepLogInSight, limitLog, logSize, logTail } from './log-file.ts';
import { type Observation, observe } from './observe.ts';
import { keepOwnRules } from './own-lines.ts';
import { OwnObjects } from './own-objects.ts';
import { type PendingSettings, readPending } from './pending.ts';
import { adoptPostmaster, findPostmaster, type Postmaster, type PostmasterExit, spawnPostmaster } from './postmaster.ts';
import { readPostmasterFile } from './postmaster-file.ts';
import { awaitPromotion, type Promotion, promoteServer } from './promote.ts';
import type { Provider } from './provider.ts';
import {
  followUpstream,
  isolateServer,
  keepStreamingPassword,
  requestSynchronousNames,
  requestUpstream,
  type ServerSpec,
  setSynchronousNames,
} from './replication.ts';
import type { RunningServer } from './running-server.ts';
import { REPLICATION_ROLE, type ReplicationSettings, type Upstream } from './settings.ts';
import { loadReplicationSettings, removeOverrides, writeDefaults } from './settings-files.ts';
import { skipNumbers } from './sequences.ts';
import { advanceSlot, dropSlot, ensureSlot, listSlots, type Slot } from './slots.ts';
import { endsWithShutdown } from './source.ts';
import { lackingSettings } from './standby-needs.ts';
import { socketDirectory } from './socket.ts';
import { FENCE_DEADLINE_MS, prepareStart, type StartAs, startFailure } from './start.ts';
import type { SynchronousNames } from './synchronous-names.ts';
import { promotedTimeline } from './timeline-files.ts';
import { monotonicMs, pollUntil, within } from './wait.ts';

export interface StopResult {
  /** False when it had to be killed. */
  readonly clean: boolean;
}

const READY_POLL_MS = 10;
/** What one try to connect to a starting server may take: the first, and at most. */
const FIRST_TRY_MS = 1000;
const LAST_TRY_MS = 8000;

/** The checkpoint with which a recovery ends, and one at a shutdown, begin where they stand; one of a running server does not (CreateCheckPoint in xlog.c). */
const NEXT_XID_AT_START = `SELECT (split_part(next_xid, ':', 1)::numeric * 4294967296 + split_part(next_xid, ':', 2)::numeric)::text AS xid
  FROM pg_catalog.pg_control_checkpoint() WHERE redo_lsn = checkpoint_lsn`;

/**
 * One PostgreSQL server as a child process. It does what it is told and decides nothing. Methods that change something are
 * not to be called concurrently, except `fence`, which may be called at any time.
 */
export class PostgresServer {
  #spec: ServerSpec;
  readonly #disk: DiskProbe;
  readonly #onExit: (exit: PostmasterExit) => void;
  readonly #connection = new KeptConnections();
  /** One of its own, since what it reads may be held by somebody, and a look must not wait for that. */
  readonly #keeper = new KeptConnections();
  #ownObjects: OwnObjects;
  #postmaster: Postmaster | null = null;
  #logOffset = 0;
  /** What can be told of the postmaster while it takes no connections. */
  #closed: ClosedReplica;
  /** It takes connections, and no login gets through. */
  #isBarred = false;

  /** `onExit` is called the moment a postmaster is gone, also when we stopped it ourselves. */
  constructor(spec: ServerSpec, onExit: (exit: PostmasterExit) => void = () => undefined) {
    this.#spec = spec;
    this.#onExit = onExit;
    this.#ownObjects = new OwnObjects(spec.credentials);
    this.#closed = new ClosedReplica(spec.paths, this.#logOffset, false);
    const { memberDirectory, dataDirectory } = spec.paths;
    this.#disk = new DiskProbe(
      spec.settings.adopted === null ? memberDirectory : dataDirectory,
      join(dataDirectory, 'pg_wal'),
      spec.account,
    );
  }

  get spec(): ServerSpec {
    return this.#spec;
  }

  /** From the next start on it runs with these programs, of the same major version. */
  useProvider(provider: Provider): void {
    this.#spec = { ...this.#spec, provider };
  }

  /** In force with the next keepOwnObjects and keepOwnLines. */
  useCredentials(credentials: Credentials): void {
    this.#spec = { ...this.#spec, credentials };
    this.#ownObjects = new OwnObjects(credentials);
  }

  /** Takes on what the operator has set: at once where PostgreSQL can, else at the next start. */
  async useOperatorSettings(operator: PostgresSettings): Promise<void> {
    const { account, paths, provider, settings } = this.#spec;
    this.#spec = { ...this.#spec, settings: { ...settings, operator } };
    if (!(await hasDataDirectory(paths, provider))) return;
    const written = await writeDefaults(account, paths.dataDirectory, this.#spec.settings);
    if (written === 'written' && this.#postmaster) this.reload();
  }

  /** Pid of the living postmaster that was started or adopted here; null when there is none. */
  get pid(): number | null {
    return this.#postmaster?.pid ?? null;
  }

  /**
   * How to reach it as superuser from this machine: by the Unix socket in the member's own directory, where the account that runs PostgreSQL needs no password that somebody could have changed
   * (see own-lines.ts); else as everybody does.
   */
  get endpoint(): Endpoint {
    const { account, credentials, paths, settings } = this.spec;
    const { instead, ...agent } = asSuperuser(credentials);
    const host = this.#address;
    const socket = settings.adopted === null ? socketDirectory(paths.memberDirectory) : null;
    if (socket === null) return { host, port: settings.port, ...agent, instead };
    const others = [agent, ...instead].map(login => ({ ...login, host, as: null }));
    return { host: socket, as: account, port: settings.port, ...agent, instead: [...instead, ...others] };
  }

  get #address(): string {
    const { listenAddress } = this.spec.settings;
    return listenAddress === '0.0.0.0' || listenAddress === '*' ? '127.0.0.1' : listenAddress;
  }

  /**
   * Takes over a postmaster that still runs in our data directory from an earlier life of the agent. False when there is none.
   * Throws `data-directory-foreign`, `data-directory-version`.
   */
  async adopt(): Promise<boolean> {
    if (this.#postmaster) return true;
    if (!(await hasDataDirectory(this.spec.paths, this.spec.provider))) return false;
    const found = await findPostmaster(this.spec.paths.dataDirectory);
    if (!found) return false;
    this.#attach(adoptPostmaster(found), false);
    return true;
  }

  /**
   * Starts the postmaster and returns as soon as it runs; waitUntilReady tells when it takes connections. Children that an earlier postmaster
   * left behind are killed first. Throws `already-running`, `not-running` (no data directory), `standby-data-directory`, `start-failed`.
   */
  async start(as: StartAs): Promise<void> {
    const { paths, provider, account } = this.spec;
    if (await this.adopt()) throw new PostgresError('already-running', `a postmaster (${this.pid}) already runs in ${paths.dataDirectory}`);
    if (!(await hasDataDirectory(paths, provider)))
      throw new PostgresError('not-running', `there is no data directory ${paths.dataDirectory}`);
    const settings = await prepareStart(this.spec, as);
    this.#logOffset = await logSize(paths.logFile);
    const postmaster = await spawnPostmaster(provider, account, paths, this.spec.settings.adopted?.socketDirectories ?? [], settings);
    this.#attach(postmaster, as.role === 'replica' && as.upstream === null);
  }

  /**
   * Waits until a fresh connection is answered. Throws `start-failed` or `port-in-use` when the postmaster ends meanwhile, with the end of
   * its log as detail, `start-timeout` at the deadline; the postmaster then goes on starting.
   */
  async waitUntilReady(deadlineMs: number, signal?: AbortSignal): Promise<void> {
    const { dataDirectory } = this.spec.paths;
    const postmaster = this.#running();
    // A starved machine answers late: short tries alone would never end there.
    let tryMs = FIRST_TRY_MS;
    const ready = await pollUntil(
      async () => {
        if (this.#postmaster !== postmaster) throw await this.startFailure();
        const file = await readPostmasterFile(dataDirectory);
        if (file?.pid !== postmaster.pid || file.status !== 'ready') return null;
        return await withConnection(this.endpoint, { deadlineMs: tryMs }, connection => connection.query('SELECT 1')).then(
          () => true,
          () => {
            tryMs = Math.min(tryMs * 2, LAST_TRY_MS);
            return null;
          },
        );
      },
      { intervalMs: READY_POLL_MS, deadlineMs, ...(signal ? { signal } : {}) },
    );
    if (ready === null)
      throw new PostgresError('start-timeout', `PostgreSQL took no connections within ${deadlineMs} ms`, { detail: await this.logTail() });
  }

  /**
   * Whether the running postmaster says in its file that it takes connections. Each attempt before that would cost a starting server a process, which
   * it needs itself. A file that tells nothing of it counts as yes.
   */
  async takesConnections(): Promise<boolean> {
    if (this.#isBarred) return false;
    const file = await readPostmasterFile(this.spec.paths.dataDirectory);
    return file === null || file.pid !== this.pid || file.status === 'ready';
  }

  /**
   * To be called when a server that has not been asked anything yet does not let its agent in, and again until it does. A replica repeats the locks of its primary: one on a catalogue that a login
   * reads (VACUUM FULL takes it) keeps everybody out until that transaction ends; and when the primary is lost in the middle of it, until the replica is promoted. It is closed then, see isClosed.
   */
  async noteLogin(limitMs: number): Promise<void> {
    const isLetIn = await withConnection(this.endpoint, { deadlineMs: limitMs }, connection => connection.query('SELECT 1')).then(
      () => true,
      // A refusal is an answer.
      (error: unknown) => error instanceof PostgresError && (error.code === 'authentication-failed' || error.code === 'query-failed'),
    );
    this.#isBarred = !isLetIn && (await this.#closed.isConsistent()) && (await this.greets(limitMs));
  }

  get isBarred(): boolean {
    return this.#isBarred;
  }

  /** Whether it is a consistent replica that takes no connections, see ClosedReplica. One that is about to open looks like that for a moment. */
  async isClosed(): Promise<boolean> {
    if (await this.takesConnections()) return false;
    this.#running();
    return await this.#closed.isConsistent();
  }

  /** See ClosedReplica. */
  async observeClosed(): Promise<ReplicaServer | Extract<ServerReport, { kind: 'starting' }>> {
    this.#running();
    return await this.#closed.observe();
  }

  /** Fast shutdown (SIGINT): sessions are ended, a primary sends all WAL to its replicas. After `deadlineMs` it is fenced instead. */
  async stop(deadlineMs: number): Promise<StopResult> {
    const postmaster = this.#postmaster;
    if (!postmaster) return { clean: true };
    kill(postmaster.pid, 'SIGINT');
    const ended = await within(postmaster.exited, deadlineMs);
    if (ended) return { clean: true };
    await this.fence();
    return { clean: false };
  }

  /**
   * Kills the postmaster and every child, for certain, also orphans of a postmaster that is dead already. Returns the number of processes
   * killed. Throws `fence-incomplete`.
   */
  async fence(): Promise<number> {
    const killed = await fenceServer(this.spec.paths.dataDirectory, FENCE_DEADLINE_MS);
    await this.#postmaster?.exited;
    return killed;
  }

  /** See greets: whether it takes new connections. */
  async greets(limitMs: number): Promise<boolean> {
    return await greets({ host: this.#address, port: this.spec.settings.port }, limitMs);
  }

  /** Puts the lines of its files right that login and failover rest on, and has it read them. Returns in words what somebody had changed. */
  async keepOwnLines(): Promise<readonly string[]> {
    const { account, paths, provider } = this.#spec;
    const settings = await removeOverrides(account, paths.dataDirectory, provider.version.major);
    const changed = [
      ...((await keepOwnRules(this.#spec)) === 'changed' ? ['the rules of its own roles in pg_hba.conf'] : []),
      ...(settings.length > 0 ? [`${settings.join(', ')}, which failover depends on`] : []),
    ];
    if (changed.length > 0 && this.#postmaster) this.reload();
    await keepStreamingPassword(this.#spec);
    return changed;
  }

  /**
   * Looks at the running server, see observe.ts. Only a fresh connection shows that it takes new ones: a stopped postmaster looks well through an
   * old one. Throws `not-running`, `server-unresponsive` and the other errors of withConnection.
   */
  async observe(deadlineMs: number, freshness: Freshness = 'fresh'): Promise<Observation> {
    this.#running();
    const { paths, provider } = this.spec;
    return await this.#connection.use(this.endpoint, freshness, deadlineMs, connection =>
      observe(connection, paths.dataDirectory, provider.version.major),
    );
  }

  /** What a server without a postmaster is. Throws `data-directory-foreign`, `data-directory-version`, `data-directory-corrupt`. */
  async reportStopped(): Promise<Extract<ServerReport, { kind: 'absent' | 'stopped' }>> {
    const { paths, provider } = this.spec;
    if (!(await hasDataDirectory(paths, provider))) return { kind: 'absent' };
    const { state, timeline: checkpointTimeline, checkpointLsn } = await readControlFile(paths.dataDirectory);
    const wasPrimary = state === 'in-production' || state === 'shut-down' || state === 'shutting-down' || state === 'in-crash-recovery';
    const timeline = wasPrimary ? await promotedTimeline(paths.dataDirectory, checkpointTimeline) : checkpointTimeline;
    const cleanShutdown = state === 'shut-down';
    return { kind: 'stopped', cleanShutdown, timeline, checkpointLsn, crashed: !cleanShutdown && state !== 'shut-down-in-recovery' };
  }

  /** System identifier of the data directory, in decimal, running or not. Throws `data-directory-corrupt`. */
  async systemId(): Promise<string> {
    return (await readControlFile(this.spec.paths.dataDirectory)).systemId;
  }

  /** See promoteServer. A closed replica opens by it. */
  async promote(timeline: number | null, deadlineMs: number): Promise<Promotion> {
    if (await this.isClosed()) return await this.#promoteClosed(timeline, deadlineMs);
    return await promoteServer(this.spec, this.#handle(), timeline, deadlineMs);
  }

  /** Nobody can say which transaction IDs it had seen: the boundary is not known. */
  async #promoteClosed(timeline: number | null, deadlineMs: number): Promise<Promotion> {
    const end = monotonicMs() + deadlineMs;
    const { account, paths } = this.spec;
    const seen = await this.observeClosed();
    if (seen.kind !== 'replica')
      throw new PostgresError('server-not-accepting', 'a closed replica is promoted only when it follows nobody');
    await requestPromotion(account, paths.dataDirectory, this.#running().pid, { current: seen.timeline, wanted: timeline });
    await this.waitUntilReady(deadlineMs);
    this.#isBarred = false;
    const leftMs = Math.max(1, end - monotonicMs());
    const done = await this.#ask(leftMs, connection => awaitPromotion(connection, paths.dataDirectory, timeline, leftMs));
    return { ...done, xidBoundary: null };
  }

  /** See sequences.ts; `promoted`: the promotion that is under way. */
  async skipNumbers(promoted: Promise<unknown>, deadlineMs: number): Promise<void> {
    await skipNumbers(this.endpoint, promoted, deadlineMs);
  }

  /** See followUpstream; a closed replica is told, and cannot be asked. */
  async follow(upstream: Upstream, deadlineMs: number): Promise<void> {
    this.#closed.endIsolation();
    if (await this.isClosed()) return await requestUpstream(this.spec, this.#handle(), upstream);
    await followUpstream(this.spec, this.#handle(), upstream, deadlineMs);
  }

  /** See isolateServer. */
  async isolate(deadlineMs: number): Promise<void> {
    await isolateServer(this.spec, this.#handle(), deadlineMs);
  }

  /** Replay that somebody has paused goes on. One that PostgreSQL has paused itself would end the server instead, and stays. */
  async resumeReplay(deadlineMs: number): Promise<void> {
    const { dataDirectory } = this.spec.paths;
    await this.#ask(deadlineMs, async connection => {
      const [rows] = await connection.query('SELECT pg_catalog.pg_is_wal_replay_paused() AS paused WHERE pg_catalog.pg_is_in_recovery()');
      if (rows?.[0]?.['paused'] !== 't' || (await lackingSettings(connection, dataDirectory)).length > 0) return;
      await connection.query('SELECT pg_catalog.pg_wal_replay_resume()');
    });
  }

  /** See setSynchronousNames in replication.ts. */
  async setSynchronousNames(names: SynchronousNames, deadlineMs: number): Promise<void> {
    await setSynchronousNames(this.spec, this.#handle(), names, deadlineMs);
  }

  /** See requestSynchronousNames in replication.ts. */
  async requestSynchronousNames(names: SynchronousNames): Promise<void> {
    await requestSynchronousNames(this.spec, this.#handle(), names);
  }

  /** The replication settings that were last written, whether or not they are in force. Throws `data-directory-corrupt`. */
  async replicationSettings(): Promise<ReplicationSettings> {
    return await loadReplicationSettings(this.spec.paths.dataDirectory);
  }

  /** See adoption/release.ts. */
  async release(deadlineMs: number): Promise<void> {
    await releaseServer(this.#spec, this.#handle(), deadlineMs);
  }

  /** Leaves the running server alone for good. */
  async forget(): Promise<void> {
    await forgetServer(this.#spec);
    if (this.#postmaster) this.reload();
    this.#connection.drop();
    this.#keeper.drop();
  }

  /** Makes the postmaster read its files again (user.conf, certificates). */
  reload(): void {
    kill(this.#running().pid, 'SIGHUP');
  }

  /** Forces a checkpoint: after a promotion, so that a restart sees the new timeline. */
  async checkpoint(deadlineMs: number): Promise<void> {
    await this.#ask(deadlineMs, connection => connection.query('CHECKPOINT'));
  }

  /** The first transaction ID that this primary gave out since it was started; null: there was another checkpoint since. */
  async xidBoundaryOfStart(deadlineMs: number): Promise<string | null> {
    return await this.#ask(deadlineMs, async connection => (await connection.query(NEXT_XID_AT_START))[0]?.[0]?.['xid'] ?? null);
  }

  /** See pending.ts. */
  async readPending(deadlineMs: number): Promise<PendingSettings> {
    return await this.#ask(deadlineMs, readPending);
  }

  /** See endsWithShutdown in source.ts. */
  async endsWithShutdown(deadlineMs: number): Promise<boolean | null> {
    this.#running();
    return await withConnection(this.endpoint, { deadlineMs }, endsWithShutdown);
  }

  /** See own-objects.ts; on a primary. Returns in words what was put right. */
  async keepOwnObjects(deadlineMs: number): Promise<readonly string[]> {
    this.#running();
    const { credentials } = this.#spec;
    const { endpoint } = this;
    // Somebody may have left our role without a login: then another one of ours calls for help.
    const other = { user: REPLICATION_ROLE, password: credentials.replication };
    const ways: Endpoint = { ...endpoint, instead: [...(endpoint.instead ?? []), other] };
    const keep = (connection: Connection): ReturnType<OwnObjects['keep']> => this.#ownObjects.keep(connection);
    const { restored, isElsewhere } = await this.#keeper.use(ways, 'kept', deadlineMs, keep).catch((error: unknown) => {
      // Every password was changed before this server became the primary: whoever is logged in still can put that right.
      if (!(error instanceof PostgresError && error.code === 'authentication-failed' && this.#connection.isOpen)) throw error;
      return this.#connection.use(this.endpoint, 'kept', deadlineMs, keep);
    });
    if (isElsewhere) this.#keeper.drop();
    return restored;
  }

  /** See collations.ts. */
  async changedCollations(deadlineMs: number): Promise<string | null> {
    return await this.#ask(deadlineMs, connection => changedCollations(connection, this.spec.provider.version.major));
  }

  /** See slots.ts. */
  async ensureSlot(name: string, deadlineMs: number): Promise<void> {
    await this.#ask(deadlineMs, connection => ensureSlot(connection, name));
  }

  async advanceSlot(name: string, to: Lsn, deadlineMs: number): Promise<void> {
    await this.#ask(deadlineMs, connection => advanceSlot(connection, name, to));
  }

  async dropSlot(name: string, deadlineMs: number): Promise<void> {
    await this.#ask(deadlineMs, connection => dropSlot(connection, name));
  }

  async listSlots(deadlineMs: number): Promise<readonly Slot[]> {
    return await this.#ask(deadlineMs, connection => listSlots(connection, this.spec.provider.version.major));
  }

  /** Whether the disk under the data directory takes writes. Answers within `deadlineMs`. */
  async probeDisk(deadlineMs: number): Promise<DiskReport> {
    return await this.#disk.probe(deadlineMs);
  }

  /** Makes a little room on a full disk, for a write that must not fail. */
  yieldReserve(): void {
    this.#disk.yieldReserve();
  }

  /** Keeps the log within its limit; to be called now and then. */
  async limitLog(): Promise<void> {
    const { logFile } = this.spec.paths;
    if (this.pid !== null) await keepLogInSight(logFile, this.pid);
    await limitLog(logFile);
  }

  /** The end of what was logged since the last start. */
  async logTail(): Promise<string> {
    return await logTail(this.spec.paths.logFile, this.#logOffset);
  }

  #attach(postmaster: Postmaster, isIsolated: boolean): void {
    this.#postmaster = postmaster;
    const closed = new ClosedReplica(this.spec.paths, this.#logOffset, isIsolated);
    this.#closed = closed;
    this.#isBarred = false;
    void postmaster.exited.then(exit => {
      closed.endIsolation();
      if (this.#postmaster === postmaster) this.#postmaster = null;
      this.#connection.drop();
      this.#keeper.drop();
      this.#onExit(exit);
    });
  }

  #running(): Postmaster {
    if (!this.#postmaster) throw new PostgresError('not-running', `no postmaster is running in ${this.spec.paths.dataDirectory}`);
    return this.#postmaster;
  }

  #handle(): RunningServer {
    this.#running();
    return { ask: (deadlineMs, use) => this.#ask(deadlineMs, use), reload: () => this.reload() };
  }

  async #ask<T>(deadlineMs: number, use: (connection: Connection) => Promise<T>): Promise<T> {
    return await this.#connection.use(this.endpoint, 'kept', deadlineMs, use);
  }

  /** Why the postmaster ended while it started; see start.ts. */
  async startFailure(): Promise<PostgresError> {
    return startFailure(this.spec.settings.port, await this.logTail());
  }
}

function kill(pid: number, signal: NodeJS.Signals): void {
  try {
    process.kill(pid, signal);
  } catch {
    // It is gone; whoever waits for its end is told.
  }
}
