// Adopts a running server as the primary of a new single-machine cluster, whose state is in a file.

import { type Settings, UnderstudyError } from '@understudy/core/cluster';
import {
  checkSingleMachineAdoption,
  createAdoptedState,
  selectSettingsInheritedByReplicas,
} from '@understudy/core/import';
import { existsSync } from '@understudy/os/fs';
import { findServerBinDirectory, readInheritedConfig } from '@understudy/postgres/external';
import { readPostmasterPidFile } from '@understudy/postgres/formats';
import { writeAdoptedServerFile } from '../cluster-dir/adopted-server.ts';
import {
  createDirectoryMarker,
  inspectClusterDirectory,
  requireDiskSpace,
  writeDirectoryMarker,
} from '../cluster-dir/directory.ts';
import type { ClusterPaths } from '../cluster-dir/paths.ts';
import { createSecrets, readSecrets } from '../cluster-dir/secrets.ts';
import type { LoadedSettings } from '../settings/load.ts';
import { EmbeddedStore } from '../store/embedded.ts';
import {
  type AdoptionInputs,
  type AdoptionPlan,
  type AdoptionReport,
  type AdoptionStore,
  type AdoptRequest,
  adoptServer,
} from './adopt.ts';
import { chooseClusterPorts } from './cluster-ports.ts';
import { createSingleMachineState } from './prepare-cluster.ts';

const ADOPTED_MEMBER_ID = 'n1';
/**
 * Understudy creates a superuser role of its own, so that the password and the pg_hba.conf rules of the server's
 * existing superuser stay unchanged.
 */
const SUPERUSER_ROLE = 'understudy';
const NO_SECRETS = { superuser: '', superuserRole: SUPERUSER_ROLE, replication: '', router: '' };
const TOTAL_SIZE_SQL = 'SELECT sum(pg_catalog.pg_database_size(oid)) AS bytes FROM pg_catalog.pg_database';

/**
 * Creates the directory of a single-machine cluster whose primary is an already running server. `understudy up` then
 * starts that cluster like any other. Throws UnderstudyError.
 */
export async function adoptAsSingleMachineCluster(
  loadedSettings: LoadedSettings,
  paths: ClusterPaths,
  request: AdoptRequest,
): Promise<AdoptionReport> {
  await requireNoCluster(paths);
  const store: AdoptionStore = {
    paths,
    secrets: existsSync(paths.secrets) ? await readSecrets(paths.secrets) : NO_SECRETS,
    configPath: loadedSettings.configPath,
    configure: async (dataDirectory, isResumed) => {
      if (`${paths.root}/`.startsWith(`${dataDirectory}/`))
        throw adoptionRefusedError(`${paths.root} is inside its data directory. Choose another directory with --data`);
      if (!isResumed && existsSync(`${dataDirectory}/understudy.conf`))
        throw adoptionRefusedError('it already belongs to an Understudy cluster. Release it there first');
      const settings = await adaptSettingsToServer(loadedSettings.settings, dataDirectory);
      return { name: ADOPTED_MEMBER_ID, settings, machineTls: null };
    },
    readState: async () => null,
    plan: inputs => planSingleMachineCluster(loadedSettings, paths, inputs),
  };
  return await adoptServer(store, ADOPTED_MEMBER_ID, request);
}

const adoptionRefusedError = (reason: string): UnderstudyError =>
  new UnderstudyError('adoption-refused', { why: reason });

async function requireNoCluster(paths: ClusterPaths): Promise<void> {
  if ((await inspectClusterDirectory(paths)).kind === 'new') return;
  if (existsSync(paths.state) || (existsSync(paths.members) && !existsSync(paths.adoptedServerFile)))
    throw adoptionRefusedError(
      `${paths.root} already contains a cluster. Start it with \`understudy up\`, or choose another directory with --data`,
    );
}

async function adaptSettingsToServer(settings: Settings, dataDirectory: string): Promise<Settings> {
  const binDir = settings.binDir ?? (await findServerBinDirectory(dataDirectory));
  const memberPort = (await readPostmasterPidFile(dataDirectory))?.port ?? settings.memberPort;
  return { ...settings, provider: 'system', binDir, memberPort };
}

async function planSingleMachineCluster(
  loadedSettings: LoadedSettings,
  paths: ClusterPaths,
  { config: { settings }, provider, connection, inspectedServer, setup, record }: AdoptionInputs,
): Promise<AdoptionPlan> {
  const inheritedConfig = await readInheritedConfig(connection, record);
  const ports = await chooseClusterPorts(loadedSettings, null);
  return {
    findings: checkSingleMachineAdoption(inspectedServer, setup, inheritedConfig),
    steps: [
      `Create the superuser ${SUPERUSER_ROLE}, and the roles and the small database that Understudy uses itself.`,
      `Add marked lines to ${record.configFile} and ${record.hbaFile}, and reload. There is no restart.`,
      `Make the server the primary, ${ADOPTED_MEMBER_ID}. It stays in ${record.dataDirectory}, on port ${settings.memberPort}.`,
      `Create ${settings.replicas} ${settings.replicas === 1 ? 'replica' : 'replicas'} in ${paths.root}, and start the router on port ${ports.router}.`,
    ],
    requireResources: async () =>
      requireDiskSpace(
        paths.root,
        settings.replicas,
        Number((await connection.query(TOTAL_SIZE_SQL))[0]?.[0]?.['bytes']),
      ),
    prepareDirectory: async () => {
      // Another command may have created a cluster before the lock was taken.
      await requireNoCluster(paths);
      await writeDirectoryMarker(paths, {
        ...createDirectoryMarker(settings, provider),
        binDir: provider.binDirectory,
        port: ports.router,
        httpPort: ports.http,
      });
      await writeAdoptedServerFile(paths, {
        member: ADOPTED_MEMBER_ID,
        dataDirectory: record.dataDirectory,
        settings: selectSettingsInheritedByReplicas({ ...inheritedConfig.fileSettings, ...record.commandLineSettings }),
      });
      return existsSync(paths.secrets)
        ? await readSecrets(paths.secrets)
        : await createSecrets(paths.secrets, SUPERUSER_ROLE);
    },
    // The cluster has the members that `understudy up` would create, and the adopted server is the first of them.
    createCluster: async () => {
      const { name, members, durability } = await createSingleMachineState(loadedSettings.settings, ports);
      const spec = { ...members[ADOPTED_MEMBER_ID]!, port: settings.memberPort };
      const { systemId, replication } = inspectedServer;
      const primary = { name, spec, durability, systemId, timeline: replication.timeline, promisedTerm: 0 };
      const state = createAdoptedState(null, { ...primary, atMs: Date.now() });
      await (await EmbeddedStore.create(paths.state, { ...state, members: { ...members, [spec.id]: spec } })).close();
    },
  };
}
