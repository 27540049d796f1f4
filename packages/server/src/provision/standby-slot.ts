// Removes a destroyed standby cluster's slot from its source, where the slot would retain WAL and hold back VACUUM.

import {
  formatSourceAddress,
  formatSourceHosts,
  type SourceServerAddress,
  standbyClusterSlotName,
} from '@understudy/core/cluster';
import { withConnection } from '@understudy/postgres/client';
import { REPLICATION_ROLE, readPassfile } from '@understudy/postgres/config';
import { memberPaths } from '@understudy/postgres/formats';
import { dropSlotOnSourceServer, preferSuperuser } from '@understudy/postgres/instance';
import { readStateFile } from '@understudy/store';
import { type ClusterPaths, memberDirectory } from '../cluster-dir/paths.ts';
import { readSecrets } from '../cluster-dir/secrets.ts';
import { readStateCopy } from '../cluster-dir/state-copy.ts';

const TIMEOUT_MS = 5000;

export interface SlotRemoval {
  /** A sentence for a dry run. */
  readonly step: string;
  /** Call this when the servers have stopped. Returns a warning for each slot that may be left. Never rejects. */
  readonly run: () => Promise<readonly string[]>;
}

/** Returns null unless the directory has the readable state of a standby cluster. Changes nothing. */
export async function planSlotRemoval(paths: ClusterPaths): Promise<SlotRemoval | null> {
  const stored = await readStateFile(paths.state).catch(() => null);
  const state = stored?.state ?? readStateCopy(paths);
  if (!state?.standby) return null;
  const { source } = state.standby;
  const slot = standbyClusterSlotName(state.name);
  const advice = `It retains WAL and holds back VACUUM there, until you run \`select pg_drop_replication_slot('${slot}')\`.`;
  if (stored === null) {
    const step = `The slot ${slot} stays on ${formatSourceHosts(source)}, because this cluster's other machines may use it. ${advice}`;
    return { step, run: async () => [step] };
  }
  // Only `up` was given --standby-password-file.
  const leader = state.rule && memberPaths(memberDirectory(paths, state.rule.primary));
  const streamingPassword = leader && (await readPassfile(leader.passfileDirectory).catch(() => null));
  const drop = async (address: SourceServerAddress): Promise<readonly string[]> => {
    try {
      const secrets = await readSecrets(paths.secrets);
      const login = { user: source.user ?? REPLICATION_ROLE, password: streamingPassword ?? secrets.replication };
      const endpoint = preferSuperuser({ ...address, ...login, tls: source.tls }, secrets);
      await withConnection(endpoint, { timeoutMs: TIMEOUT_MS }, connection => dropSlotOnSourceServer(connection, slot));
      return [];
    } catch (error) {
      return [
        `The slot ${slot} could not be dropped on ${formatSourceAddress(address)} (${(error as Error).message}). ${advice}`,
      ];
    }
  };
  return {
    step: `The replication slot ${slot} is dropped on the source (${formatSourceHosts(source)}).`,
    run: async () => (await Promise.all(source.hosts.map(drop))).flat(),
  };
}
