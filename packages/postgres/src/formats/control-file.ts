// Reads and patches global/pg_control directly, because the embedded binaries do not include pg_controldata.

import { join } from 'node:path';
import { HOT_STANDBY_SETTINGS, type Lsn, PostgresError } from '@understudy/core/cluster';
import { crc32c } from '@understudy/core/wal';
import { errnoOf } from '@understudy/os';
import { readFile } from '@understudy/os/fs';

/** The values of DBState in pg_control.h, in order. */
const DB_STATES = [
  'starting',
  'shut-down',
  'shut-down-in-recovery',
  'shutting-down',
  'in-crash-recovery',
  'in-archive-recovery',
  'in-production',
] as const;

type ControlState = (typeof DB_STATES)[number];

/** The contents of pg_control, which can be read whether or not the server is running. */
export interface ControlFile {
  /** The system identifier in decimal, as PostgreSQL shows it. */
  readonly systemId: string;
  readonly state: ControlState;
  /** Where the latest checkpoint record begins. */
  readonly checkpointLsn: Lsn;
  /** Where recovery from that checkpoint begins. */
  readonly redoLsn: Lsn;
  readonly timeline: number;
  /**
   * The settings that must be at least as high on a standby as on its primary, such as max_connections. The values are
   * those of the server that wrote the latest WAL. Null if the pg_control layout of this PostgreSQL version is unknown,
   * or the values are implausible.
   */
  readonly requiredStandbySettings: Readonly<Record<string, number>> | null;
  /** The fields needed for recovery and rewind. Null if the pg_control layout of this PostgreSQL version is unknown. */
  readonly recovery: {
    /** minRecoveryPoint: a standby's data files contain no change beyond this position. 0 on a primary. */
    readonly minRecoveryLsn: Lsn;
    readonly minRecoveryTimeline: number;
    /** True if the data came from a base backup and replay has not reached the end of that backup yet. */
    readonly isWithinBackup: boolean;
    /** wal_log_hints on the server that wrote the latest WAL. */
    readonly walLogHints: boolean;
    readonly hasChecksums: boolean;
    /** When the latest checkpoint was made, in Unix milliseconds by the primary's clock, rounded down to a second. */
    readonly checkpointAtMs: number;
    /** The offset of nextXid within a checkpoint record (struct CheckPoint) in this version. */
    readonly nextXidOffset: number;
  } | null;
}

/** The offsets in ControlFileData that differ between versions. */
interface ControlLayout {
  readonly nextXid: number;
  readonly minRecoveryPoint: number;
  readonly checksumVersion: number;
}

const CHECKPOINT_OFFSET = 40;
/** Keyed by pg_control_version. The four entries are for PostgreSQL 14–16, 17, 18 and 19. */
const LAYOUTS: Readonly<Record<number, ControlLayout>> = {
  1300: { nextXid: 64, minRecoveryPoint: 136, checksumVersion: 252 },
  1700: { nextXid: 64, minRecoveryPoint: 136, checksumVersion: 252 },
  1800: { nextXid: 64, minRecoveryPoint: 136, checksumVersion: 252 },
  1905: { nextXid: 72, minRecoveryPoint: 144, checksumVersion: 268 },
};
/** Field offsets relative to minRecoveryPoint. They are the same in all versions in `LAYOUTS`. */
const OFFSETS_FROM_MIN_RECOVERY_POINT = {
  checkpointTime: -32,
  timeline: 8,
  backupStart: 16,
  walLogHints: 40,
  requiredSettings: 44,
};
/** The maximum size of the data in pg_control, as defined in pg_control.h. The rest of the file is padding. */
const PG_CONTROL_MAX_SAFE_SIZE = 512;

const findLayout = (bytes: Buffer): ControlLayout | null =>
  bytes.length < PG_CONTROL_MAX_SAFE_SIZE ? null : (LAYOUTS[bytes.readUInt32LE(8)] ?? null);

/**
 * The upper bound of max_connections and similar settings (MAX_BACKENDS in postmaster.h). A higher value, or zero
 * connections, means that the wrong bytes were read.
 */
const MAX_BACKENDS = 262_143;

function parseRequiredStandbySettings(bytes: Buffer, layout: ControlLayout): ControlFile['requiredStandbySettings'] {
  const offset = layout.minRecoveryPoint + OFFSETS_FROM_MIN_RECOVERY_POINT.requiredSettings;
  const read = (i: number): number => bytes.readInt32LE(offset + 4 * i);
  const values = HOT_STANDBY_SETTINGS.map((name, i) => [name, read(i)] as const);
  const isPlausible = values.every(([, value]) => value >= 0 && value <= MAX_BACKENDS) && read(0) > 0 && read(4) >= 10;
  return isPlausible ? Object.fromEntries(values) : null;
}

function parseRecoveryFields(bytes: Buffer, layout: ControlLayout): ControlFile['recovery'] {
  const minRecoveryOffset = layout.minRecoveryPoint;
  return {
    minRecoveryLsn: bytes.readBigUInt64LE(minRecoveryOffset),
    minRecoveryTimeline: bytes.readUInt32LE(minRecoveryOffset + OFFSETS_FROM_MIN_RECOVERY_POINT.timeline),
    isWithinBackup: bytes.readBigUInt64LE(minRecoveryOffset + OFFSETS_FROM_MIN_RECOVERY_POINT.backupStart) !== 0n,
    walLogHints: bytes[minRecoveryOffset + OFFSETS_FROM_MIN_RECOVERY_POINT.walLogHints] === 1,
    hasChecksums: bytes.readUInt32LE(layout.checksumVersion) === 1,
    checkpointAtMs:
      1000 * Number(bytes.readBigInt64LE(minRecoveryOffset + OFFSETS_FROM_MIN_RECOVERY_POINT.checkpointTime)),
    nextXidOffset: layout.nextXid - CHECKPOINT_OFFSET,
  };
}

/**
 * The oldest accepted pg_control_version, that of PostgreSQL 13 to 16. The first fields of the file are the same in
 * later versions (1700 for PostgreSQL 17, 1800 for 18).
 */
const OLDEST_CONTROL_VERSION = 1300;

/**
 * Parses global/pg_control (struct ControlFileData). The file uses native byte order, which is little-endian on every
 * platform that has binaries. Throws `data-directory-corrupt`.
 */
export function parseControlFile(bytes: Buffer): ControlFile {
  const version = bytes.length >= 56 ? bytes.readUInt32LE(8) : 0;
  const state = bytes.length >= 56 ? DB_STATES[bytes.readInt32LE(16)] : undefined;
  if (version < OLDEST_CONTROL_VERSION || version > 9999 || state === undefined) {
    throw new PostgresError('data-directory-corrupt', 'pg_control is not readable');
  }
  const layout = findLayout(bytes);
  return {
    systemId: bytes.readBigUInt64LE(0).toString(),
    state,
    checkpointLsn: bytes.readBigUInt64LE(32),
    redoLsn: bytes.readBigUInt64LE(40),
    timeline: bytes.readUInt32LE(48),
    requiredStandbySettings: layout && parseRequiredStandbySettings(bytes, layout),
    recovery: layout && parseRecoveryFields(bytes, layout),
  };
}

/** Reads a data directory's pg_control. Throws `data-directory-corrupt` if it is missing or invalid. */
export async function readControlFile(dataDirectory: string): Promise<ControlFile> {
  const path = join(dataDirectory, 'global', 'pg_control');
  try {
    return parseControlFile(await readFile(path));
  } catch (error) {
    if (error instanceof PostgresError || errnoOf(error) !== 'ENOENT') throw error;
    throw new PostgresError('data-directory-corrupt', `${path} is missing`, { cause: error });
  }
}

/**
 * Returns a copy of pg_control with the state set to archive recovery and minRecoveryPoint set to `end`. The server
 * then becomes consistent once it has replayed up to `end`. Throws `data-directory-corrupt` if the input's checksum is
 * wrong.
 */
export function withMinRecoveryPoint(bytes: Buffer, end: { readonly timeline: number; readonly lsn: Lsn }): Buffer {
  const minRecoveryOffset = findLayout(bytes)?.minRecoveryPoint ?? PG_CONTROL_MAX_SAFE_SIZE;
  // The checksum is the last field. Its offset depends on the version, so try each offset until the checksum matches.
  for (let crcOffset = minRecoveryOffset; crcOffset < PG_CONTROL_MAX_SAFE_SIZE; crcOffset += 4) {
    if (crc32c(bytes.subarray(0, crcOffset)) !== bytes.readUInt32LE(crcOffset)) continue;
    const patched = Buffer.from(bytes);
    patched.writeInt32LE(DB_STATES.indexOf('in-archive-recovery'), 16);
    patched.writeBigUInt64LE(end.lsn, minRecoveryOffset);
    patched.writeUInt32LE(end.timeline, minRecoveryOffset + OFFSETS_FROM_MIN_RECOVERY_POINT.timeline);
    patched.writeUInt32LE(crc32c(patched.subarray(0, crcOffset)), crcOffset);
    return patched;
  }
  throw new PostgresError('data-directory-corrupt', 'pg_control is not readable');
}
