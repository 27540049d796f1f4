// `understudy machine recover`: refills an etcd that lost its data from this member's copy of the cluster state.

import { join } from 'node:path';
import { type ExitCode, UnderstudyError } from '@understudy/core/cluster';
import { recoveredState } from '@understudy/core/failover';
import { loadServiceSettings, readRemembered, type ServiceSettings } from '../../service/index.ts';
import { EtcdError } from '../../store/etcd/gateway.ts';
import { EtcdStore } from '../../store/etcd/store.ts';
import { clusterPaths } from '../../supervisor/paths.ts';
import { pause } from '../../waiting.ts';
import type { CommandContext } from '../context.ts';
import { machineOf, type MachineOptions, perform } from '../machine-steps.ts';

/** A newly started etcd elects a leader within this time. */
const ETCD_LIMIT_MS = 30_000;
const RETRY_MS = 250;

/** Writes the saved state into an empty etcd. An etcd that already has a state is not changed. */
export async function run(context: CommandContext, options: MachineOptions): Promise<ExitCode> {
  const { directory } = machineOf(context, options);
  const { name, etcd, settings } = loadServiceSettings(directory, join(directory, 'member.yaml'), context.env);
  if (await hasState(etcd, null)) return await perform(context, options, [], ['etcd already has the state of the cluster.']);
  const { copy } = readRemembered(clusterPaths(settings.data), name);
  if (!copy?.rule) throw new UnderstudyError('no-state-copy', { name });
  const step = {
    what: `Write the state of the cluster ${copy.name} into etcd, from the copy of ${name} (term ${copy.rule.term}).`,
    do: async () => void (await hasState(etcd, () => recoveredState(copy, name, Date.now()))),
  };
  const next = `A primary is elected when all members answer: ${Object.keys(copy.members).join(', ')}. \`understudy status\` shows who is missing.`;
  return await perform(context, options, [step], copy.standby ? [] : [next]);
}

/** Returns whether etcd has a cluster state, after writing `initial` (if given) into an empty one. Throws `store-unreachable`. */
async function hasState(etcd: ServiceSettings['etcd'], initial: Parameters<typeof EtcdStore.open>[1]): Promise<boolean> {
  for (const endMs = performance.now() + ETCD_LIMIT_MS; ; await pause(RETRY_MS)) {
    try {
      const store = await EtcdStore.open(etcd, initial);
      await store?.close();
      return store !== null;
    } catch (error) {
      if (!(error instanceof EtcdError)) throw error;
      if (performance.now() > endMs) throw new UnderstudyError('store-unreachable', { why: error.message }, { cause: error });
    }
  }
}
