// `understudy machine recover`: restores the cluster state after etcd has lost its data. The state is taken from the
// copy that this machine's member keeps on disk.

import { join } from 'node:path';
import { type ClusterState, type ExitCode, UnderstudyError } from '@understudy/core/cluster';
import { createRecoveredState } from '@understudy/core/failover';
import { sleep } from '@understudy/os';
import { EtcdError, EtcdStore } from '@understudy/store/etcd';
import { clusterPaths } from '../../../cluster-dir/paths.ts';
import { readPersistedMemberState } from '../../../cluster-dir/state-copy.ts';
import { loadServiceSettings, type ServiceSettings } from '../../../settings/service.ts';
import type { CommandContext } from '../../context/command-context.ts';
import { loadMachineConfig, type MachineCommandOptions, runMachineSetupSteps } from './steps.ts';

/** How long to retry connecting to etcd. This allows a newly started etcd cluster to elect a leader. */
const ETCD_TIMEOUT_MS = 30_000;
const RETRY_MS = 250;

/**
 * Writes this member's saved copy of the cluster state into etcd. Does nothing if etcd already holds a cluster.
 */
export async function run(context: CommandContext, options: MachineCommandOptions): Promise<ExitCode> {
  const { directory } = await loadMachineConfig(context, options);
  const { name, etcd, settings } = await loadServiceSettings(directory, join(directory, 'member.yaml'), context.env);
  if (await checkOrInitializeState(etcd, null))
    return await runMachineSetupSteps(context, options, [], ['etcd already has the state of the cluster.']);
  const { savedState } = readPersistedMemberState(clusterPaths(settings.data), name);
  if (!savedState?.rule) throw new UnderstudyError('no-state-copy', { name });
  const step = {
    description: `Write the state of the cluster ${savedState.name} into etcd, from the copy of ${name}.`,
    run: async () =>
      void (await checkOrInitializeState(etcd, () => createRecoveredState(savedState, name, Date.now()))),
  };
  const nextStepsNote = `A primary is chosen when all members answer: ${Object.keys(savedState.members).join(', ')}. \`understudy status\` shows who is missing.`;
  return await runMachineSetupSteps(context, options, [step], savedState.standby ? [] : [nextStepsNote]);
}

/**
 * Returns true if etcd holds a cluster. A pending creation does not count: a member with an empty disk writes one into
 * an emptied etcd. If there is no cluster and `createState` is given, first writes the state which that function
 * returns. Throws `store-unreachable`.
 */
async function checkOrInitializeState(
  etcd: ServiceSettings['etcd'],
  createState: (() => ClusterState) | null,
): Promise<boolean> {
  for (const deadlineAtMs = performance.now() + ETCD_TIMEOUT_MS; ; await sleep(RETRY_MS)) {
    let why = 'the state keeps changing';
    try {
      const store = await EtcdStore.open(etcd, createState);
      if (store === null) return false;
      try {
        const { revision, state } = await store.read();
        if (state.creation === undefined) return true;
        if (createState === null) return false;
        if ((await store.compareAndSwap(revision, createState())).kind === 'done') return true;
      } finally {
        await store.close();
      }
    } catch (error) {
      if (!(error instanceof EtcdError)) throw error;
      why = error.message;
    }
    if (performance.now() > deadlineAtMs) throw new UnderstudyError('store-unreachable', { why });
  }
}
