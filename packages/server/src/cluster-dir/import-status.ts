// The file in which an import reports to `status` and `cluster finish-import`, because the cluster has no API yet.

import { type CopyProgress, formatBytes, formatCopyProgress } from '@understudy/core/cluster';
import { nullIfThrows } from '@understudy/os';
import { readFileSync, renameSync, writeFileSync } from '@understudy/os/fs';
import type { ImportSlot } from '@understudy/postgres/external';
import type { ClusterPaths } from './paths.ts';

type ImportStatusPaths = Pick<ClusterPaths, 'importStatus'>;

export interface ImportStatus {
  /** The source's address, such as `10.0.0.5:5432`. */
  readonly source: string;
  /** The process that has written the status. */
  readonly pid: number;
  /** From `switching` on, the cutover is decided, and the copy cannot follow again. */
  readonly phase: 'copying' | 'following' | 'switching' | 'finished' | 'interrupted';
  /** True once the phase has been `switching`. A copy that does not follow has no cutover. */
  readonly hasSwitched?: boolean;
  readonly copied: CopyProgress | null;
  /** The WAL that the copy has not applied yet. Null while none arrives. */
  readonly lagBytes: number | null;
  /** The reason why the copy cannot advance or cut over, as sentences. */
  readonly obstacle: string | null;
  /** The slots on the source, as last seen at `slotsAtMs` (Unix milliseconds). */
  readonly slots: readonly ImportSlot[];
  readonly slotsAtMs: number;
  /** The latest messages for the operator, oldest first. */
  readonly notes: readonly { readonly atMs: number; readonly message: string }[];
}

export function createImportStatus(source: string): ImportStatus {
  return {
    source,
    pid: process.pid,
    phase: 'copying',
    copied: null,
    lagBytes: null,
    obstacle: null,
    slots: [],
    slotsAtMs: 0,
    notes: [],
  };
}

/** Replaces the file atomically. Ignores errors, because a full disk must not end the import. */
export function writeImportStatus({ importStatus }: ImportStatusPaths, status: ImportStatus): void {
  try {
    writeFileSync(`${importStatus}.new`, JSON.stringify(status), { mode: 0o600 });
    renameSync(`${importStatus}.new`, importStatus);
  } catch {
    // `status` shows the time of the slots' sizes, which tells that the file is old.
  }
}

/** Returns null if the file is missing, or was damaged by a power cut. */
export function readImportStatus({ importStatus }: ImportStatusPaths): ImportStatus | null {
  return nullIfThrows(() => JSON.parse(readFileSync(importStatus, 'utf8')) as ImportStatus);
}

/** Returns a phrase such as `following 10.0.0.5:5432: 0 B behind`. */
export function summarizeImport({ source, phase, copied, lagBytes }: ImportStatus): string {
  if (phase === 'copying') return `copying ${source}${copied === null ? '' : `: ${formatCopyProgress(copied)}`}`;
  if (phase === 'switching') return `completing the cutover from ${source}`;
  if (phase !== 'following') return `the copy of ${source} is ${phase}`;
  return `following ${source}: ${lagBytes === null ? 'no WAL arrives' : `${formatBytes(lagBytes)} behind`}`;
}
