// Decides what a member of a multi-machine cluster does when etcd is empty. The member either creates the initial
// cluster state (optionally after restoring data from an archive) or waits.

import { randomUUID } from 'node:crypto';
import type { AgentOptions } from '@understudy/agent';
import { prepareServerSpec } from '@understudy/agent';
import { estimateRestoreBytes, type RestoredConfiguration } from '@understudy/archive';
import { type ClusterState, UnderstudyError } from '@understudy/core/cluster';
import type { InstallationNeeds } from '@understudy/core/import';
import { isConnectionUrl } from '@understudy/core/routing';
import { isAccessible, succeeds } from '@understudy/os';
import type { ServerSpec } from '@understudy/postgres/config';
import { probeInstallation } from '@understudy/postgres/external';
import { memberPaths, readControlFile } from '@understudy/postgres/formats';
import { removeMemberDirectory } from '@understudy/postgres/instance';
import { writeFileDurably } from '@understudy/store';
import { announceWaitingMember, createQuestionResponder } from '@understudy/store/etcd';
import { requireDiskSpace } from '../cluster-dir/directory.ts';
import { createInitialState, durabilityFromSettings } from '../cluster-dir/members.ts';
import type { ClusterPaths } from '../cluster-dir/paths.ts';
import type { ProgressListener } from '../cluster-dir/progress.ts';
import { readSecretGenerations } from '../cluster-dir/secrets.ts';
import { readPersistedMemberState } from '../cluster-dir/state-copy.ts';
import { listNamedPolicy, withAgreedPolicy } from '../settings/policy.ts';
import type { ServiceSettings } from '../settings/service.ts';
import {
  assertArchiveNotOwnedByOtherCluster,
  findObstacleToEmptyCluster,
  getMemberForm,
  resolveArchiveSpec,
  resolveKeyFile,
} from './archive-config.ts';
import type { PostgresInstallation } from './binaries.ts';
import { findResumableCopy } from './import-cleanup.ts';
import { importIntoMember } from './import-member.ts';
import { buildMemberSpec, withMemberUpserted } from './membership.ts';
import type { BootstrapPlan } from './open-store.ts';
import { formatDataOrigin, resolveDataOrigin, restoreFromOrigin } from './origin.ts';
import { withFirstAccessRules, withRestoredConfiguration } from './restored-configuration.ts';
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
  const respond = createQuestionResponder(name, needs =>
    probeInstallation(resources, needs as InstallationNeeds).catch((error: Error) => error.message),
  );
  if (restore !== null && restore.by !== name)
    return {
      kind: 'wait',
      reason: `${restore.by} has not ${isConnectionUrl(restore.from) ? 'finished the import' : 'restored the data'} yet`,
      onWaiting: etcd => {
        // The announcement must not expire while the member prepares an answer.
        void succeeds(respond(etcd));
        return announceWaitingMember(etcd, name, resources.provider.version.major);
      },
    };
  const initdb = restore === null && settings.standby.of === null;
  const archive = initdb ? resolveArchiveSpec(undefined, settings) : undefined;
  const findObstacle = async (): Promise<string | null> => {
    const obstacle = await findObstacleToEmptyCluster(archive!, getMemberForm(config));
    return obstacle && `etcd has no cluster, and ${name} creates no empty one, because ${obstacle}`;
  };
  const check = archive?.to ? { findObstacle } : {};
  if (initdb && initialMembers === null)
    return {
      kind: 'wait',
      reason: `etcd has no cluster, and ${name} creates none because its file does not set \`initialMembers\``,
      ...check,
    };
  // A member with an empty disk cannot tell a new cluster from one whose etcd was emptied. In the second case the
  // members that have data refuse to join this state, so the creation never completes.
  const creation = settings.standby.of === null ? { initdb, members: initialMembers ?? 1 } : undefined;
  const buildInitialState = async (): Promise<ClusterState> => {
    const empty = {
      ...createInitialState(settings.cluster, [], durabilityFromSettings(settings, 'several')),
      ...initialStandbyClusterState(settings),
      id: randomUUID(),
    };
    const restored = restore && (await restoreData(config, restore, resources, onProgress, signal));
    const state = withMemberUpserted(
      {
        ...withRestoredConfiguration(
          withFirstAccessRules(empty, restored?.importedRules ?? null),
          restored?.configuration,
          config,
        ),
        creation,
        systemId: restored?.systemId ?? null,
        ...(restore && !isConnectionUrl(restore.from) && { collations: {} }),
        secretsGeneration: (await readSecretGenerations(config.secretsPath)).generation,
      },
      buildMemberSpec(config),
    );
    // A waiting proxy starts with the timings of this first state.
    return withAgreedPolicy(state, { [name]: listNamedPolicy('members', config) });
  };
  // If etcd fails at the last moment, the data must not be fetched again.
  let initialState: Promise<ClusterState> | undefined;
  return { kind: 'create', createState: () => (initialState ??= buildInitialState()), ...check };
}

/**
 * Restores the member's data directory from the archive or the running server, and returns its system identifier, and
 * an archive's configuration or a server's access rules. Throws `restore-into-existing`, `archive-unusable`,
 * `archive-foreign`, `backup-version` or `moment-unreachable`.
 */
async function restoreData(
  config: ServiceSettings,
  { from, at, backup }: NonNullable<ServiceSettings['restore']>,
  { paths, agent, provider, account }: MemberResources,
  onProgress: (activity: string) => void,
  signal: AbortSignal,
): Promise<{
  readonly systemId: string;
  readonly configuration: RestoredConfiguration | null;
  readonly importedRules: string | null;
}> {
  await assertArchiveNotOwnedByOtherCluster(resolveArchiveSpec(undefined, config.settings), getMemberForm(config));
  const keyFile = config.settings.restore.plain ? null : resolveKeyFile(undefined, config.settings.backups.keyFile);
  const origin = isConnectionUrl(from)
    ? null
    : await resolveDataOrigin({ kind: 'archive', from, keyFile, target: at, backupId: backup });
  if (origin?.kind === 'archive' && origin.major && origin.major !== provider.version.major)
    throw new UnderstudyError('backup-version', {
      why: `it is of PostgreSQL ${origin.major}, and the programs are ${provider.version.text}`,
    });
  const { dataDirectory } = memberPaths(agent.directory);
  if ((await isAccessible(dataDirectory)) && !(await isAccessible(paths.copyMarker)))
    throw new UnderstudyError('restore-into-existing', { path: paths.root });
  await writeFileDurably(paths.copyMarker, `${origin ? formatDataOrigin(origin) : from}\n`);
  const prepareSpec = async (): Promise<ServerSpec> => {
    // Data left by an earlier attempt may be that of another moment. No cluster has used it, so it is safe to remove.
    if ((await findResumableCopy(paths)) === null) await removeMemberDirectory(agent.directory);
    return await prepareServerSpec(agent, provider, account);
  };
  const progress: ProgressListener = ({ state, message }) => {
    if (state !== 'progress') onProgress(message.replace(/\.$/, ''));
  };
  let configuration: RestoredConfiguration | null = null;
  let importedRules: string | null = null;
  if (origin?.kind === 'archive') {
    const spec = await prepareSpec();
    await requireDiskSpace(paths.root, 1, await estimateRestoreBytes(origin.archive, origin.plan));
    configuration = (await restoreFromOrigin(spec, origin, { progress, minTimeline: null, paths, signal }))!
      .configuration;
    onProgress(`the superuser ${spec.credentials.superuserRole} now has the password in ${config.secretsPath}`);
  } else importedRules = await importIntoMember(config, from, prepareSpec, { progress, paths, signal });
  return { systemId: (await readControlFile(dataDirectory)).systemId, configuration, importedRules };
}
