// Adopts a running PostgreSQL server as the primary of a new single-machine cluster. The cluster state goes into the
// supervisor's state file instead of etcd.

import { existsSync } from 'node:fs';
import {
  checkSingleMachineAdoption,
  createAdoptedState,
  type InspectedServer,
  type ServerWideSettings,
  selectSettingsInheritedByReplicas,
  sortBySeverity,
} from '@understudy/core/adoption';
import { type ClusterState, type Settings, UnderstudyError } from '@understudy/core/cluster';
import { prepareServerSpec } from '../agent/server-spec.ts';
import { type AdoptedServer, writeAdoptedServerFile } from '../cluster-dir/adopted-server.ts';
import {
  createDirectoryMarker,
  ensureTraversableDirectory,
  inspectClusterDirectory,
  requireDiskSpace,
  writeDirectoryMarker,
} from '../cluster-dir/directory.ts';
import { lockDirectory } from '../cluster-dir/lock.ts';
import { type ClusterPaths, memberDirectory } from '../cluster-dir/paths.ts';
import { createSecrets, readSecrets } from '../cluster-dir/secrets.ts';
import { findServerBinDirectory, readInheritedConfig } from '../postgres/adoption/inherited-config.ts';
import { buildAdoptionRecord, writeSettingsForClones } from '../postgres/adoption/take-over.ts';
import { type Connection, type Endpoint, withConnection } from '../postgres/client/connection.ts';
import { type AdoptionRecord, readAdoptionRecord, writeAdoptionRecord } from '../postgres/config/adoption-record.ts';
import { readPostmasterPidFile } from '../postgres/formats/postmaster-pid.ts';
import { inspectServerForAdoption } from '../postgres/instance/adoption-inspection.ts';
import type { LoadedSettings } from '../settings/load.ts';
import { EmbeddedStore } from '../store/embedded.ts';
import {
  ADOPTION_TIMEOUT_MS,
  type AdoptionReport,
  type AdoptRequest,
  buildPlannedServerSetup,
  compareAdoptedServer,
  resolveAdoptionEndpoint,
  resolveDataDirectoryToAdopt,
  toAdoptionError,
} from './adopt.ts';
import { adoptPrimary, disableDebianAutostart } from './adoption-steps.ts';
import { buildAgentOptions, type MemberServerConfig } from './agent-options.ts';
import { findOrInstallPostgres, type PostgresInstallation } from './binaries.ts';
import {
  chooseClusterPorts,
  createSingleMachineState,
  type PreparedCluster,
  requireValidPostgresSettings,
} from './prepare-cluster.ts';

const ADOPTED_MEMBER_ID = 'n1';
/**
 * Understudy creates a superuser role of its own, so that the password and the pg_hba.conf rules of the server's
 * existing superuser stay unchanged.
 */
const SUPERUSER_ROLE = 'understudy';
const NO_SECRETS = { superuser: '', superuserRole: SUPERUSER_ROLE, replication: '', router: '' };
const TOTAL_SIZE_SQL = 'SELECT sum(pg_catalog.pg_database_size(oid)) AS bytes FROM pg_catalog.pg_database';

interface LocalAdoptionContext extends PostgresInstallation {
  readonly loadedSettings: LoadedSettings;
  readonly config: MemberServerConfig;
  readonly paths: ClusterPaths;
  readonly request: AdoptRequest;
  readonly dataDirectory: string;
  /** The adoption record that an earlier, interrupted attempt left in the member's directory, or null. */
  readonly existingRecord: AdoptionRecord | null;
  readonly connection: Connection;
  readonly endpoint: Endpoint;
}

/**
 * Creates the directory of a single-machine cluster whose primary is an already running server. `understudy up` then
 * starts that cluster like any other. All checks run before the first write, and an interrupted adoption can be
 * repeated. Throws UnderstudyError.
 */
export async function adoptAsSingleMachineCluster(
  loadedSettings: LoadedSettings,
  paths: ClusterPaths,
  request: AdoptRequest,
): Promise<AdoptionReport> {
  requireNoCluster(paths);
  const existingRecord = await readAdoptionRecord(memberDirectory(paths, ADOPTED_MEMBER_ID));
  const dataDirectory = await resolveDataDirectoryToAdopt(request, existingRecord);
  if (`${paths.root}/`.startsWith(`${dataDirectory}/`))
    throw adoptionRefusedError(`${paths.root} is inside its data directory. Choose another directory with --data`);
  if (existingRecord === null && existsSync(`${dataDirectory}/understudy.conf`))
    throw adoptionRefusedError('it already belongs to an Understudy cluster. Release it there first');
  const settings = await adaptSettingsToServer(loadedSettings.settings, dataDirectory);
  const installation = await findOrInstallPostgres(settings);
  await requireValidPostgresSettings(installation, settings, loadedSettings.configPath);
  const config = { name: ADOPTED_MEMBER_ID, settings, applyDelayMs: 0, machineTls: null };
  const endpoint = await resolveAdoptionEndpoint(dataDirectory, installation.account, config, request);
  try {
    return await withConnection(
      endpoint,
      { timeoutMs: ADOPTION_TIMEOUT_MS, applicationName: 'understudy_adopt' },
      connection =>
        checkAndAdopt({
          ...installation,
          loadedSettings,
          config,
          paths,
          request,
          dataDirectory,
          existingRecord,
          connection,
          endpoint,
        }),
    );
  } catch (error) {
    throw toAdoptionError(error, endpoint);
  }
}

const adoptionRefusedError = (reason: string): UnderstudyError =>
  new UnderstudyError('adoption-refused', { why: reason });

function requireNoCluster(paths: ClusterPaths): void {
  if (inspectClusterDirectory(paths).kind === 'new') return;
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

async function checkAndAdopt(adoption: LocalAdoptionContext): Promise<AdoptionReport> {
  const { config, connection, dataDirectory, paths } = adoption;
  const { host, memberPort: port, replicas } = config.settings;
  const secrets = existsSync(paths.secrets) ? readSecrets(paths.secrets) : NO_SECRETS;
  const inspectedServer = await inspectServerForAdoption(connection, {
    dataDirectory,
    credentials: secrets,
    host,
    port,
  });
  const comparison = await compareAdoptedServer(config, adoption);
  const record = adoption.existingRecord ?? (await buildAdoptionRecord(inspectedServer, comparison.settings));
  const inheritedConfig = await readInheritedConfig(connection, record);
  const options = await buildPlannedServerSetup(config, { ...adoption, secrets });
  const findings = sortBySeverity([
    ...checkSingleMachineAdoption(inspectedServer, options, inheritedConfig),
    ...comparison.findings,
  ]);
  const ports = await chooseClusterPorts(adoption.loadedSettings, null);
  const report = {
    member: ADOPTED_MEMBER_ID,
    role: inspectedServer.replication.kind,
    findings,
    steps: describeSteps(adoption, record, ports.router),
  };
  if (findings.some(({ level }) => level === 'stop')) return { ...report, outcome: 'refused' };
  requireDiskSpace(paths.root, replicas, Number((await connection.query(TOTAL_SIZE_SQL))[0]?.[0]?.['bytes']));
  if (adoption.request.mode === 'dry-run') return { ...report, outcome: 'possible' };
  const server = {
    member: ADOPTED_MEMBER_ID,
    dataDirectory,
    settings: selectSettingsInheritedByReplicas({ ...inheritedConfig.fileSettings, ...record.commandLineSettings }),
  };
  await applyPlan(adoption, {
    record,
    serverSettings: comparison.settings,
    server,
    ports,
    state: await buildInitialState(adoption, inspectedServer, ports),
  });
  return { ...report, outcome: 'adopted' };
}

interface AdoptionPlan {
  readonly record: AdoptionRecord;
  readonly serverSettings: ServerWideSettings;
  readonly server: AdoptedServer;
  readonly ports: PreparedCluster['ports'];
  readonly state: ClusterState;
}

async function applyPlan(
  { config, paths, provider, account, connection, request }: LocalAdoptionContext,
  { record, serverSettings, server, ports, state }: AdoptionPlan,
): Promise<void> {
  for (const folder of [paths.root, paths.run, paths.log]) ensureTraversableDirectory(folder);
  const lock = lockDirectory(paths.lock);
  try {
    // Another command may have created a cluster before the lock was taken.
    requireNoCluster(paths);
    writeDirectoryMarker(paths, {
      ...createDirectoryMarker(config.settings, provider),
      binDir: provider.binDirectory,
      port: ports.router,
      httpPort: ports.http,
    });
    writeAdoptedServerFile(paths, server);
    ensureTraversableDirectory(paths.members);
    const secrets = existsSync(paths.secrets)
      ? readSecrets(paths.secrets)
      : createSecrets(paths.secrets, SUPERUSER_ROLE);
    const options = buildAgentOptions(config, { paths, secrets, provider, listenHost: config.settings.host });
    const spec = await prepareServerSpec(options, provider, account, record);
    await writeAdoptionRecord(account, options.directory, record);
    await writeSettingsForClones(spec, record, serverSettings);
    await adoptPrimary({ spec, record, connection, onProgress: request.onProgress });
    await disableDebianAutostart(record);
    // The state file is written last, because `understudy up` can start the cluster as soon as that file exists.
    await EmbeddedStore.create(paths.state, state).close();
  } finally {
    lock.release();
  }
}

/**
 * Builds the initial cluster state. It has the same members that `understudy up` would create, and the adopted server
 * is the first of them.
 */
async function buildInitialState(
  { loadedSettings, config }: LocalAdoptionContext,
  { systemId, replication }: InspectedServer,
  ports: AdoptionPlan['ports'],
): Promise<ClusterState> {
  const { name, members, durability } = await createSingleMachineState(loadedSettings.settings, ports);
  const spec = { ...members[ADOPTED_MEMBER_ID]!, port: config.settings.memberPort };
  const state = createAdoptedState(null, {
    name,
    spec,
    durability,
    systemId,
    timeline: replication.timeline,
    promisedTerm: 0,
    atMs: Date.now(),
  });
  return { ...state, members: { ...members, [ADOPTED_MEMBER_ID]: spec } };
}

function describeSteps(
  { config: { settings }, paths }: LocalAdoptionContext,
  record: AdoptionRecord,
  routerPort: number,
): readonly string[] {
  return [
    `Create the superuser ${SUPERUSER_ROLE}, and the roles and the small database that Understudy uses itself.`,
    `Add marked lines to ${record.configFile} and ${record.hbaFile}, and reload. There is no restart.`,
    `Make the server the primary, ${ADOPTED_MEMBER_ID}. It stays in ${record.dataDirectory}, on port ${settings.memberPort}.`,
    `Create ${settings.replicas} ${settings.replicas === 1 ? 'replica' : 'replicas'} in ${paths.root}, and start the router on port ${routerPort}.`,
  ];
}
