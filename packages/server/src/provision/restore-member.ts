// The last step of an in-place restore on several machines. The command puts the staged data next to the primary's data
// and then changes the state in etcd. That one write decides the restore: the member's supervisor swaps the data when
// it sees the new state, or at its next start.

import { join } from 'node:path';
import { UnderstudyError } from '@understudy/core/cluster';
import { beginRestoredTerm, requireRestorableByMember } from '@understudy/core/failover';
import { syncDirectory } from '@understudy/os';
import { readdirSync, rename, rm } from '@understudy/os/fs';
import { EtcdError, EtcdStore } from '@understudy/store/etcd';
import { memberDirectory } from '../cluster-dir/paths.ts';
import type { ServiceSettings } from '../settings/service.ts';
import { restorePaths } from './member-data.ts';
import type { RestorePlan, StagedRestore } from './restore.ts';

const MAX_ATTEMPTS = 20;

/** Throws `restore-refused`, `cluster-paused` or `store-unreachable` unless this member may restore its cluster now. */
export async function requireMemberCanRestore(config: ServiceSettings): Promise<void> {
  await withStore(config, async store => requireRestorableByMember((await store.read()).state, config.name));
}

/**
 * Decides the restore, and returns the new term and the directory in which the current data will be kept. Throws
 * `restore-undecided` if the outcome is unknown. After any other error the cluster goes on as it was.
 */
export async function commitMemberRestore(
  config: ServiceSettings,
  { paths, origin }: RestorePlan,
  { recovered: { timeline }, spec }: StagedRestore,
): Promise<{ readonly term: number; readonly previousDataDirectory: string }> {
  const directory = memberDirectory(paths, config.name);
  const { restored, previous } = restorePaths(directory, timeline);
  const restore = { member: config.name, timeline, atMs: Date.now() };
  return await withStore(config, async store => {
    const { state } = await store.read();
    // A refusal must come before the archive records a restore.
    beginRestoredTerm(state, restore);
    await removeAbandonedRestores(directory, state.restoredTimeline ?? 0);
    await origin.archive.recordRestore({ timeline, atMs: restore.atMs });
    await rename(spec.paths.dataDirectory, restored);
    await syncDirectory(directory);
    for (let attempt = 0; attempt < MAX_ATTEMPTS; attempt++) {
      const current = await store.read();
      const next = beginRestoredTerm(current.state, restore);
      const result = await store.compareAndSwap(current.revision, next).catch((error: Error) => {
        throw new UnderstudyError('restore-undecided', { why: error.message }, { cause: error });
      });
      // A conflict may also be the answer to a repeated request whose first attempt succeeded.
      if (result.kind === 'done' || (await store.read()).state.restoredTimeline === timeline)
        return { term: next.rule!.term, previousDataDirectory: previous };
    }
    throw new UnderstudyError('restore-refused', { why: 'its state keeps changing' });
  });
}

/** Removes the restored data of earlier commands that ended before they changed the state. */
async function removeAbandonedRestores(directory: string, restoredTimeline: number): Promise<void> {
  for (const name of readdirSync(directory)) {
    const timeline = Number(name.split('-').at(-1));
    const { restored } = restorePaths(directory, timeline);
    if (restored === join(directory, name) && timeline !== restoredTimeline) await rm(restored, { recursive: true });
  }
}

async function withStore<T>({ etcd }: ServiceSettings, use: (store: EtcdStore) => Promise<T>): Promise<T> {
  try {
    const store = await EtcdStore.open(etcd, null);
    if (store === null) throw new UnderstudyError('restore-refused', { why: 'etcd has no cluster' });
    return await use(store).finally(() => store.close());
  } catch (error) {
    if (!(error instanceof EtcdError)) throw error;
    throw new UnderstudyError('store-unreachable', { why: error.message }, { cause: error });
  }
}
