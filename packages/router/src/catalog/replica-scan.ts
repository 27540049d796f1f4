// Runs the periodic scan for catalog changes on a replica. In a database with steady writes that scan runs every
// second, costs more the larger the schema is, and almost never finds a change.

import { performance } from 'node:perf_hooks';
import { setTimeout as sleep } from 'node:timers/promises';
import { endOfLastRecord, formatLsn, type Lsn, parseLsn } from '@understudy/core/cluster';
import type { Topology } from '@understudy/core/routing';
import {
  type CatalogIndex,
  matchesFingerprint,
  PREPARE_CATALOG_POLLS_SQL,
  SCAN_CATALOG_SQL,
} from '@understudy/core/sql';
import type { BackendConnection } from '../backend/connection.ts';
import type { ServerAddress } from '../backend/socket.ts';

/** The pauses before the checks of whether the replica has replayed the primary's WAL. */
const REPLAY_BACKOFF_MS = [5, 15, 30];
/** A replica that is behind this many times in a row is replaced by the next. */
const MAX_TIMES_BEHIND = 3;
/** The pause before the next replica is tried. It keeps refused logins from filling the replicas' logs. */
const RECONNECT_DELAY_MS = 5_000;

/** Returns the replicas that take reads without a delay, and whose positions can be compared with the primary's. */
export function listScannableReplicas({ primary, replicas }: Topology): readonly ServerAddress[] {
  if (primary.kind !== 'open') return [];
  return replicas.filter(
    ({ timeline, weight, applyDelayMs }) => timeline === primary.server.timeline && weight > 0 && !applyDelayMs,
  );
}

export interface ReplicaScanOptions {
  /** See {@link listScannableReplicas}. */
  readonly replicas: () => readonly ServerAddress[];
  readonly open: (address: ServerAddress) => Promise<BackendConnection>;
}

/** Compares a copy of one database's catalog with a replica's catalog, over one connection that it opens on demand. */
export class ReplicaCatalogScan {
  readonly #options: ReplicaScanOptions;
  readonly #onScanned: (durationMs: number) => void;
  #connection: Promise<BackendConnection> | null = null;
  #replicaIndex = 0;
  #timesBehind = 0;
  #reconnectAtMs = 0;
  #isRunning = false;

  /** `onScanned` receives the duration of each scan, without the wait for the replica. */
  constructor(options: ReplicaScanOptions, onScanned: (durationMs: number) => void) {
    this.#onScanned = onScanned;
    this.#options = options;
  }

  /**
   * Resolves to true if a replica has replayed all WAL that `primary` has now, and its catalog matches `index`. After
   * false, the caller must scan the primary. Never rejects, but stays pending while the replica does not respond. The
   * next call then gives up that replica.
   */
  async isUnchanged(index: CatalogIndex, primary: BackendConnection): Promise<boolean> {
    if (this.#isRunning) {
      this.close();
      return false;
    }
    const replicas = this.#options.replicas();
    const address = replicas[this.#replicaIndex % replicas.length];
    if (address === undefined || performance.now() < this.#reconnectAtMs) return false;
    this.#isRunning = true;
    try {
      const isNew = this.#connection === null;
      this.#connection ??= this.#options.open(address);
      const [replica, endOfWal] = await Promise.all([this.#connection, readEndOfWal(primary)]);
      if (isNew) await replica.query(PREPARE_CATALOG_POLLS_SQL);
      const { host, port } = replica.address;
      const isListed = replicas.some(each => each.host === host && each.port === port);
      if (isListed && (await waitForReplay(replica, endOfWal))) {
        this.#timesBehind = 0;
        const beganAtMs = performance.now();
        const fingerprint = await queryValue(replica, SCAN_CATALOG_SQL);
        this.#onScanned(performance.now() - beganAtMs);
        return matchesFingerprint(index, fingerprint);
      }
      if (!isListed || ++this.#timesBehind >= MAX_TIMES_BEHIND) this.#giveUpReplica();
    } catch {
      // The scan of the primary follows, and reports any failure that matters.
      this.#giveUpReplica();
    } finally {
      this.#isRunning = false;
    }
    return false;
  }

  /** Closes the connection, also one that is still being opened. */
  close(): void {
    this.#connection?.then(
      connection => connection.end(),
      () => {},
    );
    this.#connection = null;
  }

  #giveUpReplica(): void {
    this.close();
    this.#replicaIndex += 1;
    this.#timesBehind = 0;
    this.#reconnectAtMs = performance.now() + RECONNECT_DELAY_MS;
  }
}

/** Uses the insert position, because the flush position can lie before an asynchronous commit. */
const readEndOfWal = async (primary: BackendConnection): Promise<Lsn> =>
  endOfLastRecord(parseLsn(await queryValue(primary, 'SELECT pg_current_wal_insert_lsn()')));

async function waitForReplay(replica: BackendConnection, lsn: Lsn): Promise<boolean> {
  const sql = `SELECT pg_last_wal_replay_lsn() >= '${formatLsn(lsn)}'`;
  for (const backoffMs of REPLAY_BACKOFF_MS) {
    await sleep(backoffMs);
    if ((await queryValue(replica, sql)) === 't') return true;
  }
  return false;
}

const queryValue = async (connection: BackendConnection, sql: string): Promise<string> =>
  (await connection.query(sql))[0]?.[0] ?? '';
