// Keeps the default limit of WAL retention in step with the disk, and finds the slots that are about to exceed the
// limit.

import { join } from 'node:path';
import { formatBytes } from '@understudy/core/cluster';
import { freeBytesAt, getDiskSizeBytes } from '@understudy/os';
import { readdir } from '@understudy/os/fs';
import { queryPrepared } from '@understudy/postgres/client';
import { computeWalLimits } from '@understudy/postgres/config';
import { type MemberPaths, readWalSegmentBytes } from '@understudy/postgres/formats';
import type { PostgresServer } from '@understudy/postgres/instance';
import { PeriodicTask } from './periodic-task.ts';

const SLOTS_INTERVAL_MS = 5000;
const DISK_INTERVAL_MS = 60_000;
const QUERY_TIMEOUT_MS = 5000;

/** Lists the slots that have used more than two thirds of the limit. safe_wal_size is null if there is no limit. */
const SLOTS_SQL = `SELECT slot_name, safe_wal_size FROM pg_catalog.pg_replication_slots
  WHERE 2 * safe_wal_size < pg_catalog.pg_current_wal_lsn() - restart_lsn ORDER BY slot_name`;

/** Returns the WAL limits for the disk of the member's pg_wal, or for that of its directory if it has no data yet. */
export async function readWalLimits(paths: MemberPaths): Promise<ReturnType<typeof computeWalLimits>> {
  const { walBytes, freeBytes, diskBytes } = await measureWalDisk(paths);
  return computeWalLimits(diskBytes, walBytes + freeBytes);
}

type WalDisk = Readonly<Record<'walBytes' | 'freeBytes' | 'diskBytes', number>>;

/** Space may be taken only for a while, as by a test restore. That costs no slot, unless the disk is nearly full. */
export function chooseSlotLimitMb(currentMb: number, { walBytes, freeBytes, diskBytes }: WalDisk): number {
  const limitMb = computeWalLimits(diskBytes, walBytes + freeBytes).slotWalKeepMb;
  const mayEndangerSlot = walBytes > (limitMb * 2 ** 20) / 2 && freeBytes > diskBytes / 10;
  return mayEndangerSlot ? Math.max(currentMb, limitMb) : limitMb;
}

async function measureWalDisk(paths: MemberPaths): Promise<WalDisk> {
  const walDirectory = join(paths.dataDirectory, 'pg_wal');
  const names = await readdir(walDirectory).catch(() => []);
  // A checkpoint removes the oldest segments meanwhile.
  const walBytes = names.length * (await readWalSegmentBytes(walDirectory, names.sort().reverse()));
  const directory = names.length > 0 ? walDirectory : paths.memberDirectory;
  return { walBytes, freeBytes: await freeBytesAt(directory), diskBytes: await getDiskSizeBytes(directory) };
}

export class WalRetentionCheck {
  readonly #server: PostgresServer;
  readonly #slotsTask: PeriodicTask;
  readonly #diskTask: PeriodicTask;

  constructor(server: PostgresServer, maintenanceClock: () => number) {
    this.#server = server;
    this.#slotsTask = new PeriodicTask(SLOTS_INTERVAL_MS, maintenanceClock);
    this.#diskTask = new PeriodicTask(DISK_INTERVAL_MS, maintenanceClock);
  }

  /** Follows growing data and a resized disk. The server must be running. Undefined if it was not due. */
  async adjustLimitIfDue(): Promise<null | undefined> {
    return await this.#diskTask.runIfDue(async () => {
      const { paths, settings } = this.#server.spec;
      const slotWalKeepMb = chooseSlotLimitMb(settings.slotWalKeepMb, await measureWalDisk(paths));
      if (slotWalKeepMb === settings.slotWalKeepMb) return null;
      await this.#server.changeDefaults({ slotWalKeepMb });
      this.#server.reload();
      return null;
    });
  }

  /**
   * On a primary, returns a sentence that names the slots at risk, null if there are none, or undefined if the check
   * was not due. Throws connection errors.
   */
  async checkSlotsIfDue(): Promise<string | null | undefined> {
    return await this.#slotsTask.runIfDue(async () => {
      const [rows = []] = await this.#server.withMaintenanceConnection(QUERY_TIMEOUT_MS, connection =>
        queryPrepared(connection, SLOTS_SQL),
      );
      const slots = rows.map(
        row => `${formatBytes(Math.max(0, Number(row['safe_wal_size'])))} for ${row['slot_name']}`,
      );
      return slots.length === 0 ? null : `WAL left until the limit: ${slots.join(', ')}`;
    });
  }
}
