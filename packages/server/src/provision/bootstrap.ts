// Decides what a member of a multi-machine cluster does when etcd is empty. The member either creates the initial
// cluster state (optionally after restoring data from an archive) or waits.

import { randomUUID } from 'node:crypto';
import { type ClusterState, UnderstudyError } from '@understudy/core/cluster';
import { isAccessible } from '@understudy/os';
import { readControlFile } from '@understudy/postgres/formats';
import { removeMemberDirectory } from '@understudy/postgres/instance';
import type { AgentOptions } from '../agent/messages.ts';
import { prepareServerSpec } from '../agent/server-spec.ts';
import { estimateRestoreBytes } from '../archive/recovery-plan.ts';
import { requireDiskSpace } from '../cluster-dir/directory.ts';
import { createInitialState, durabilityFromSettings } from '../cluster-dir/members.ts';
import type { ClusterPaths } from '../cluster-dir/paths.ts';
import type { ProgressListener } from '../cluster-dir/progress.ts';
import { readSecretGenerations } from '../cluster-dir/secrets.ts';
import { readPersistedMemberState } from '../cluster-dir/state-copy.ts';
import { adoptPolicy, listNamedPolicy } from '../settings/policy.ts';
import type { ServiceSettings } from '../settings/service.ts';
import { writeFileDurably } from '../store/durable-file.ts';
import { assertArchiveNotOwnedByOtherCluster, resolveArchiveSpec } from './archive-config.ts';
import type { PostgresInstallation } from './binaries.ts';
import { buildMemberSpec, withMemberUpserted } from './membership.ts';
import type { BootstrapPlan } from './open-store.ts';
import { formatDataOrigin, resolveDataOrigin, restoreFromOrigin } from './origin.ts';
import { initialStandbyClusterState } from './standby-source.ts';

interface MemberResources extends PostgresInstallation {
  readonly paths: ClusterPaths;
  readonly agent: AgentOptions;
}

/**
 * Decides whether this member creates the cluster or waits, for the case that etcd has no cluster state. `onProgress`
 * receives descriptions of slow steps.
 */
export async function planBootstrap(
  config: ServiceSettings,
  resources: MemberResources,
  onProgress: (activity: string) => void,
  signal: AbortSignal,
): Promise<BootstrapPlan> {
  const { name, restore, settings } = config;
  const { initialMembers } = settings;
  // A member belonged to a cluster before if it has voted in an election (`promisedTerm` > 0), or if it still has both
  // its directory and a saved cluster state that names a primary. Such a member must not create a new cluster, because
  // that would lose data that only the other members have.
  const { savedState, promisedTerm } = readPersistedMemberState(resources.paths, name);
  if (promisedTerm > 0 || (savedState?.rule && (await isAccessible(resources.agent.directory))))
    return {
      kind: 'wait',
      reason: `etcd has no cluster, but ${name} was a member of one. If etcd has lost its data, run \`understudy machine recover\` on one machine`,
    };
  if (restore !== null && restore.by !== name)
    return { kind: 'wait', reason: `${restore.by} has not restored the data yet` };
  const initdb = restore === null && settings.standby.of === null;
  if (initdb && initialMembers === null)
    return {
      kind: 'wait',
      reason: `etcd has no cluster, and ${name} creates none because its file does not set \`initialMembers\``,
    };
  // A member with an empty disk cannot tell a new cluster from one whose etcd was emptied. In the second case the
  // members that have data refuse to join this state, so the creation never completes.
  const creation = settings.standby.of === null ? { initdb, members: initialMembers ?? 1 } : undefined;
  const buildInitialState = async (): Promise<ClusterState> => {
    const empty = {
      ...createInitialState(settings.cluster, [], durabilityFromSettings(settings)),
      ...initialStandbyClusterState(settings),
    };
    const systemId = restore && (await restoreData(config, restore, resources, onProgress, signal));
    const state = withMemberUpserted(
      {
        ...empty,
        id: randomUUID(),
        creation,
        systemId,
        ...(restore && { collations: {} }),
        secretsGeneration: (await readSecretGenerations(config.secretsPath)).generation,
      },
      buildMemberSpec(config),
    );
    // A waiting proxy starts with the timings of this first state.
    return adoptPolicy(state, { [name]: listNamedPolicy('members', config) });
  };
  return { kind: 'create', createState: buildInitialState };
}

/**
 * Restores the member's data directory from the archive and returns its system identifier. Throws `archive-unusable`,
 * `archive-foreign` or `moment-unreachable`.
 */
async function restoreData(
  { settings }: ServiceSettings,
  { from, at, backup }: NonNullable<ServiceSettings['restore']>,
  { paths, agent, provider, account }: MemberResources,
  onProgress: (activity: string) => void,
  signal: AbortSignal,
): Promise<string> {
  await assertArchiveNotOwnedByOtherCluster(resolveArchiveSpec(undefined, settings));
  const origin = await resolveDataOrigin({ kind: 'archive', from, target: at, backupId: backup });
  // Data left by an earlier attempt may have been restored to another recovery target. No cluster has used that data,
  // so it is safe to remove.
  if (await isAccessible(paths.copyMarker)) await removeMemberDirectory(agent.directory);
  const spec = await prepareServerSpec(agent, provider, account, null);
  if (await isAccessible(spec.paths.dataDirectory))
    throw new UnderstudyError('restore-into-existing', { path: paths.root });
  if (origin.kind === 'archive')
    await requireDiskSpace(paths.root, 1, await estimateRestoreBytes(origin.archive, origin.plan));
  await writeFileDurably(paths.copyMarker, `${formatDataOrigin(origin)}\n`);
  const progress: ProgressListener = step => {
    if (step.kind === 'step' && (step.state === 'begin' || step.state === 'done')) onProgress(step.message);
  };
  await restoreFromOrigin(spec, origin, { progress, minTimeline: null, paths, signal });
  return (await readControlFile(spec.paths.dataDirectory)).systemId;
}
