// The crash-safe swap of the members' data at the end of a point-in-time restore. A marker file is written before the swap and removed after it; if the marker exists at the next start, the swap is rolled back.

import { existsSync, readFileSync, renameSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import type { MemberId } from '@understudy/core/cluster';
import { syncDirectory } from '../postgres/files.ts';
import { writeDurably } from '../store/durable-file.ts';
import { makeFolder } from './directory.ts';
import type { ClusterPaths } from './paths.ts';

type Exchanged = Pick<ClusterPaths, 'exchange' | 'members' | 'state'>;

/** The member directory that replaces all existing ones. */
export interface NextMember {
  readonly id: MemberId;
  readonly directory: string;
}

/** Moves all member directories and a copy of the state to `backupDirectory`, and moves `next` into their place. The cluster directory must be locked. Until `commitSwap`, `rollBackSwap` can undo this, even after a crash. */
export function beginExchange({ exchange, members, state }: Exchanged, next: NextMember, kept: string): void {
  makeFolder(kept);
  writeDurably(join(kept, 'state.json'), readFileSync(state, 'utf8'));
  writeDurably(exchange, kept);
  renameSync(members, join(kept, 'members'));
  makeFolder(members);
  renameSync(next.directory, join(members, next.id));
}

/** Makes the swap permanent. */
export async function completeExchange({ exchange }: Pick<ClusterPaths, 'exchange'>): Promise<void> {
  rmSync(exchange);
  // If the marker reappeared after a power failure, the rollback would discard everything written since.
  await syncDirectory(join(exchange, '..'));
}

/** Restores the members and the state from before an uncommitted swap, and deletes the swapped-in data. Does nothing if there is no such swap. The cluster directory must be locked. */
export function undoExchange({ exchange, members, state }: Exchanged): void {
  if (!existsSync(exchange)) return;
  const kept = readFileSync(exchange, 'utf8');
  const before = join(kept, 'members');
  if (existsSync(before)) {
    rmSync(members, { recursive: true, force: true });
    renameSync(before, members);
  }
  writeDurably(state, readFileSync(join(kept, 'state.json'), 'utf8'));
  rmSync(exchange);
  rmSync(kept, { recursive: true, force: true });
}
