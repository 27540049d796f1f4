// Reads the archive before `--accept-data-loss` gives up writes.

import { setTimeout } from 'node:timers/promises';
import { Archive, openArchiveStorage } from '@understudy/archive';
import {
  type ClusterState,
  maxLsn,
  redactArchiveAddress,
  type Settings,
  UnderstudyError,
  type WalPosition,
} from '@understudy/core/cluster';
import { findArchivedLoss, listForcedCandidates, type OperationRequest } from '@understudy/core/failover';
import { findClusterKeyFile } from '../provision/archive-config.ts';
import type { OperationContext } from './context.ts';

const READ_TIMEOUT_MS = 10_000;
/** A member's last report can be older than the archive's last object. */
const CATCH_UP_TIMEOUT_MS = 2000;

/** Throws `archive-ahead` if the request would give up WAL that the archive has, or if the archive cannot be read. */
export async function requireNoArchivedLoss(
  context: OperationContext,
  request: OperationRequest,
  settings: Settings,
): Promise<void> {
  const path = context.state.archive?.to;
  const candidates = listForcedCandidates(context, request);
  if (!path || candidates === null) return;
  const timeout = setTimeout(READ_TIMEOUT_MS, null, { ref: false }).then(() =>
    Promise.reject(new Error('it does not answer')),
  );
  const archived = await Promise.race([readArchiveEnd(path, context.state, settings), timeout]).catch(
    (error: Error) => {
      throw new UnderstudyError(
        'archive-ahead',
        { path: redactArchiveAddress(path), why: `it cannot be read (${error.message})` },
        { cause: error },
      );
    },
  );
  const findLoss = (): string | null => archived && findArchivedLoss(context, candidates, archived);
  await context.waitUntil(() => findLoss() === null, '', CATCH_UP_TIMEOUT_MS).catch(() => undefined);
  const why = findLoss();
  if (why !== null) throw new UnderstudyError('archive-ahead', { path, why });
}

/** Returns null if the archive has no WAL of this system. The last objects can be ahead of the recorded position. */
async function readArchiveEnd(path: string, state: ClusterState, settings: Settings): Promise<WalPosition | null> {
  const keyFile = findClusterKeyFile(state.archive, settings);
  const archive = await Archive.openIfExists(
    await openArchiveStorage(path, keyFile, { stallTimeoutMs: READ_TIMEOUT_MS }),
  );
  if (archive === null && state.archive?.begun) throw new Error('archive.json is missing');
  if (archive === null || archive.owner.systemId !== state.systemId) return null;
  const { histories, position } = await archive.readTimelinesAndPosition();
  const timeline = Math.max(1, ...histories.keys());
  const lsn = (await archive.listWal(timeline)).reduce((end, { endLsn }) => maxLsn(end, endLsn), 0n);
  return lsn === 0n ? position : { timeline, lsn, history: histories.get(timeline) ?? [] };
}
