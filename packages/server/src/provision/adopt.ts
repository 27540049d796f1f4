// Adopts a running PostgreSQL server: inspects it, checks for problems, and applies the changes. The steps are the same
// on one machine and on several; an `AdoptionStore` supplies the parts that depend on where the cluster state is kept.

import { userInfo } from 'node:os';
import { type ClusterState, PostgresError, UnderstudyError } from '@understudy/core/cluster';
import {
  type CheckResult,
  compareServerWithInstallation,
  type InspectedServer,
  type PlannedServerSetup,
  type ServerWideSettings,
  sortBySeverity,
} from '@understudy/core/import';
import { canAccessDirectory, type OsAccount } from '@understudy/os';
import { realpath } from '@understudy/os/fs';
import { type Connection, type Endpoint, withConnection } from '@understudy/postgres/client';
import { type AdoptionRecord, readAdoptionRecord, writeAdoptionRecord } from '@understudy/postgres/config';
import {
  buildAdoptionRecord,
  inspectServerAndInstallation,
  writeSettingsForClones,
} from '@understudy/postgres/external';
import { readPostmasterPidFile } from '@understudy/postgres/formats';
import { findPostmaster, inspectServerForAdoption } from '@understudy/postgres/instance';
import { prepareServerSpec } from '../agent/server-spec.ts';
import { PromisedTermFile } from '../agent/state/promise-file.ts';
import { ensureTraversableDirectory } from '../cluster-dir/directory.ts';
import { lockDirectory } from '../cluster-dir/lock.ts';
import { type ClusterPaths, memberDirectory } from '../cluster-dir/paths.ts';
import type { ClusterSecrets } from '../cluster-dir/secrets.ts';
import { EtcdError } from '../store/etcd/gateway.ts';
import { type AdoptionContext, adoptPrimary, adoptReplica, disableDebianAutostart } from './adoption-steps.ts';
import { buildAgentOptions, type MemberServerConfig } from './agent-options.ts';
import { findOrInstallPostgres, type PostgresInstallation } from './binaries.ts';
import { requireValidPostgresSettings } from './prepare-cluster.ts';
import { readStandbySourcePassword } from './standby-source.ts';

/** Timeout of a whole adoption, including the waits for replication. */
const ADOPTION_TIMEOUT_MS = 300_000;

export interface AdoptRequest {
  /**
   * The data directory of the running server. If null, an interrupted adoption is resumed with the directory that it
   * recorded.
   */
  readonly dataDirectory: string | null;
  /** The superuser role to log in as. If null, the name of PostgreSQL's operating system account is used. */
  readonly role: string | null;
  /**
   * The role's password. If it is given, the connection uses TCP to the member's address. If it is null, the connection
   * uses the Unix socket with `peer` authentication.
   */
  readonly password: string | null;
  readonly mode: 'adopt' | 'dry-run';
  readonly onProgress: (message: string) => void;
}

export interface AdoptionReport {
  readonly member: string;
  readonly role: 'primary' | 'replica';
  readonly findings: readonly CheckResult[];
  readonly steps: readonly string[];
  readonly outcome: 'adopted' | 'possible' | 'refused';
}

/** The place that keeps the state of the cluster which a server joins or founds. */
export interface AdoptionStore {
  readonly paths: ClusterPaths;
  /** The cluster's passwords. They are empty if `prepareDirectory` has yet to create them. */
  readonly secrets: Omit<ClusterSecrets, 'token'>;
  readonly configPath: string | null;
  /** Returns the member's configuration for the server in this directory. Throws `adoption-refused`. */
  readonly configure: (dataDirectory: string, isResumed: boolean) => Promise<MemberServerConfig>;
  /** Returns null if there is no cluster yet. */
  readonly readState: () => Promise<ClusterState | null>;
  /** Changes nothing. */
  readonly plan: (inputs: AdoptionInputs) => Promise<AdoptionPlan>;
}

/** The results of inspecting the server and the store. */
export interface AdoptionInputs extends PostgresInstallation {
  readonly config: MemberServerConfig;
  readonly connection: Connection;
  readonly state: ClusterState | null;
  readonly inspectedServer: InspectedServer;
  readonly serverSettings: ServerWideSettings;
  readonly setup: PlannedServerSetup;
  readonly record: AdoptionRecord;
}

export interface AdoptionPlan extends Pick<AdoptionReport, 'findings' | 'steps'> {
  /** Throws if the machine cannot hold the cluster. Called unless a finding refuses the adoption. */
  readonly requireResources?: () => Promise<void>;
  /** Writes the files of the locked cluster directory, and returns the cluster's secrets. */
  readonly prepareDirectory: () => Promise<ClusterSecrets>;
  /** Stores the first state, with the server as the primary. */
  readonly createCluster: () => Promise<void>;
}

/**
 * Inspects a running server that Understudy does not manage yet, and makes it the member `name`. Changes nothing in a
 * dry run or if a check fails. The server is not restarted and no data is copied. Calling this again resumes an
 * interrupted adoption. Throws UnderstudyError.
 */
export async function adoptServer(store: AdoptionStore, name: string, request: AdoptRequest): Promise<AdoptionReport> {
  const { paths, secrets } = store;
  const existingRecord = await readAdoptionRecord(memberDirectory(paths, name));
  const dataDirectory = await resolveDataDirectoryToAdopt(request, existingRecord);
  const config = await store.configure(dataDirectory, existingRecord !== null);
  const { host, memberPort: port, postgres: operatorSettings } = config.settings;
  const installation = await findOrInstallPostgres(config.settings);
  await requireValidPostgresSettings(installation, config.settings, store.configPath);
  const endpoint = await resolveAdoptionEndpoint(dataDirectory, installation.account, config, request);
  const checkAndAdopt = async (connection: Connection): Promise<AdoptionReport> => {
    const state = await store.readState();
    const inspectedServer = await inspectServerForAdoption(connection, {
      dataDirectory,
      credentials: secrets,
      host,
      port,
    });
    const comparison = await inspectServerAndInstallation(endpoint, {
      ...installation,
      operatorSettings,
      usesFiles: true,
    });
    const serverSettings = comparison.source.settings;
    const setup = await buildPlannedServerSetup(config, installation, store);
    const record = existingRecord ?? (await buildAdoptionRecord(inspectedServer, serverSettings));
    const inputs = { ...installation, config, connection, state, inspectedServer, serverSettings, setup, record };
    const plan = await store.plan(inputs);
    const findings = sortBySeverity([
      ...plan.findings,
      ...compareServerWithInstallation({ ...comparison, method: 'adoption' }),
    ]);
    const report = { member: name, role: inspectedServer.replication.kind, findings, steps: plan.steps };
    if (findings.some(({ level }) => level === 'stop')) return { ...report, outcome: 'refused' };
    await plan.requireResources?.();
    if (request.mode === 'dry-run') return { ...report, outcome: 'possible' };
    await applyPlan(paths, plan, inputs, request);
    return { ...report, outcome: 'adopted' };
  };
  const options = { timeoutMs: ADOPTION_TIMEOUT_MS, applicationName: 'understudy_adopt' };
  return await withConnection(endpoint, options, checkAndAdopt).catch((error: unknown) => {
    throw toAdoptionError(error, endpoint);
  });
}

async function applyPlan(
  paths: ClusterPaths,
  plan: AdoptionPlan,
  inputs: AdoptionInputs,
  { onProgress }: AdoptRequest,
): Promise<void> {
  const { config, provider, account, record, state, inspectedServer } = inputs;
  for (const folder of [paths.root, paths.run, paths.log]) await ensureTraversableDirectory(folder);
  const lock = await lockDirectory(paths.lock);
  try {
    const secrets = await plan.prepareDirectory();
    await ensureTraversableDirectory(paths.members);
    const options = buildAgentOptions(config, {
      paths,
      secrets,
      sourcePassword: await readStandbySourcePassword(config.settings),
      provider,
      listenHost: config.settings.host,
    });
    const spec = await prepareServerSpec(options, provider, account, record);
    await writeAdoptionRecord(account, options.directory, record);
    await writeSettingsForClones(spec, record, inputs.serverSettings);
    const context: AdoptionContext = { ...inputs, spec, onProgress };
    const isReplica = inspectedServer.replication.kind === 'replica';
    // If the cluster already exists, this is a repeated adoption and the primary's agent may have configured
    // synchronous replication since. Adopting the primary again would reset that configuration, and commits would no
    // longer wait for replicas.
    const createsCluster = !isReplica && !hasActiveCluster(state);
    if (isReplica) await adoptReplica(context, state!);
    if (createsCluster) await adoptPrimary(context);
    await disableDebianAutostart(record);
    // The state is written last, because an agent can start as soon as it exists.
    if (createsCluster) await plan.createCluster();
  } finally {
    await lock.release();
  }
}

/** Describes how Understudy would run the server, for comparison with how it runs now. */
async function buildPlannedServerSetup(
  { name, settings, machineTls }: MemberServerConfig,
  { provider, account }: PostgresInstallation,
  { secrets, paths }: AdoptionStore,
): Promise<PlannedServerSetup> {
  const directory = memberDirectory(paths, name);
  return {
    member: name,
    host: settings.host,
    port: settings.memberPort,
    superuserRole: secrets.superuserRole,
    osAccount: account ?? { uid: process.getuid?.() ?? 0, name: 'that runs this' },
    binaries: {
      major: provider.version.major,
      version: provider.version.text,
      directory: provider.binDirectory,
    },
    directory,
    // The member's directory will be owned by PostgreSQL's account, so only the directories above it need checking.
    canEnterDirectory: await canAccessDirectory(account, paths.members, 'enter'),
    hasTls: machineTls !== null,
    isDelayedReplica: settings.applyDelayMs > 0,
    promisedTerm: new PromisedTermFile(directory).term,
  };
}

/**
 * Returns true if the stored cluster has a primary and is still managed by Understudy (`understudy cluster release` has
 * not been run). When a primary is being adopted into such a cluster, the adoption checks have already verified that
 * the stored primary is this member.
 */
function hasActiveCluster(state: ClusterState | null): boolean {
  return state !== null && state.rule !== null && state.released === undefined;
}

/** Returns the real path of the running server's data directory. Throws `bad-usage` or `adoption-refused`. */
async function resolveDataDirectoryToAdopt(
  { dataDirectory }: AdoptRequest,
  existingRecord: AdoptionRecord | null,
): Promise<string> {
  const configured = dataDirectory ?? existingRecord?.dataDirectory;
  if (configured === undefined)
    throw new UnderstudyError('bad-usage', {
      why: '--pgdata is missing (SHOW data_directory tells you the path)',
      help: 'understudy cluster adopt --help',
    });
  const realDirectory = await realpath(configured).catch(() => configured);
  if (existingRecord && existingRecord.dataDirectory !== realDirectory)
    throw new UnderstudyError('adoption-refused', {
      why: `this member has adopted ${existingRecord.dataDirectory} already`,
    });
  if (!(await findPostmaster(realDirectory)))
    throw new UnderstudyError('adoption-refused', { why: `no PostgreSQL runs in ${realDirectory}` });
  return realDirectory;
}

/** Returns the endpoint for logging in to the server before it has Understudy's roles. Throws `adoption-refused`. */
async function resolveAdoptionEndpoint(
  dataDirectory: string,
  account: OsAccount | null,
  { settings }: MemberServerConfig,
  { role, password }: AdoptRequest,
): Promise<Endpoint> {
  const user = role ?? account?.name ?? userInfo().username;
  if (password !== null) return { host: settings.host, port: settings.memberPort, user, password };
  const file = await readPostmasterPidFile(dataDirectory);
  if (!file?.port || file.socketDirectory === null)
    throw new UnderstudyError('adoption-refused', {
      why: `${dataDirectory}/postmaster.pid names no Unix socket: give a password in PGPASSWORD`,
    });
  return { host: file.socketDirectory, port: file.port, user, password: '', peerAccount: account };
}

/**
 * Converts an etcd or PostgreSQL error during adoption into an UnderstudyError. Other errors are returned unchanged.
 */
function toAdoptionError(error: unknown, { host, user }: Endpoint): unknown {
  if (error instanceof EtcdError)
    return new UnderstudyError('store-unreachable', { why: error.message }, { cause: error });
  if (!(error instanceof PostgresError)) return error;
  if (error.code === 'authentication-failed')
    return new UnderstudyError('adoption-login', { role: user ?? '', host, why: error.message }, { cause: error });
  return new UnderstudyError('adoption-failed', { why: error.message }, { cause: error });
}
