// Adopts a running PostgreSQL server as a member of a multi-machine cluster: inspects it, checks for problems, and
// applies the changes. Single-machine adoption shares the helpers in this file.

import { realpath } from 'node:fs/promises';
import { userInfo } from 'node:os';
import {
  type AdoptionCheckResult,
  checkAdoption,
  compareReplicaSettings,
  compareServerWithInstallation,
  createAdoptedState,
  type InspectedServer,
  type PlannedServerSetup,
  type ServerWideSettings,
  sortBySeverity,
} from '@understudy/core/adoption';
import { type ClusterState, UnderstudyError } from '@understudy/core/cluster';
import { prepareServerSpec } from '../agent/server-spec.ts';
import { PromisedTermFile } from '../agent/state/promise-file.ts';
import { createDirectoryMarker, ensureTraversableDirectory, writeDirectoryMarker } from '../cluster-dir/directory.ts';
import { lockDirectory } from '../cluster-dir/lock.ts';
import { durabilityFromSettings } from '../cluster-dir/members.ts';
import { type ClusterPaths, clusterPaths, memberDirectory } from '../cluster-dir/paths.ts';
import { type ClusterSecrets, readSecrets } from '../cluster-dir/secrets.ts';
import { inspectServerAndInstallation } from '../postgres/adoption/compare-server.ts';
import { probePrimary } from '../postgres/adoption/probe-primary.ts';
import { readServerWideSettings } from '../postgres/adoption/server-settings.ts';
import { buildAdoptionRecord, writeSettingsForClones } from '../postgres/adoption/take-over.ts';
import { type Connection, type Endpoint, withConnection } from '../postgres/client/connection.ts';
import { type AdoptionRecord, writeAdoptionRecord } from '../postgres/config/adoption-record.ts';
import { REPLICATION_ROLE } from '../postgres/config/settings.ts';
import { readPostmasterPidFile } from '../postgres/formats/postmaster-pid.ts';
import { type OsAccount, PostgresError, type PostgresProvider, readAdoptionRecord } from '../postgres/index.ts';
import { inspectServerForAdoption } from '../postgres/instance/adoption-inspection.ts';
import { findPostmaster } from '../postgres/instance/postmaster.ts';
import { canAccessDirectory } from '../postgres/os/account.ts';
import type { ServiceSettings } from '../settings/service.ts';
import { EventLog } from '../status/event-log.ts';
import { EtcdError } from '../store/etcd/gateway.ts';
import { EtcdStore } from '../store/etcd/store.ts';
import { type AdoptionContext, adoptPrimary, adoptReplica, disableDebianAutostart } from './adoption-steps.ts';
import { buildAgentOptions, type MemberServerConfig } from './agent-options.ts';
import { findOrInstallPostgres } from './binaries.ts';
import { buildMemberSpec } from './membership.ts';
import { requireValidPostgresSettings } from './prepare-cluster.ts';

/** Timeout of a whole adoption, including the waits for replication. */
export const ADOPTION_TIMEOUT_MS = 300_000;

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
  readonly findings: readonly AdoptionCheckResult[];
  readonly steps: readonly string[];
  readonly outcome: 'adopted' | 'possible' | 'refused';
}

/**
 * Inspects a running server that Understudy does not manage yet, and makes it this machine's cluster member. Changes
 * nothing in a dry run or if a check fails. The server is not restarted and no data is copied. Calling this again
 * resumes an interrupted adoption. Throws UnderstudyError.
 */
export async function adoptAsClusterMember(config: ServiceSettings, request: AdoptRequest): Promise<AdoptionReport> {
  const paths = clusterPaths(config.settings.data);
  const secrets = readSecrets(config.secretsPath);
  const installation = await findOrInstallPostgres(config.settings);
  await requireValidPostgresSettings(installation, config.settings, config.configPath);
  const directory = memberDirectory(paths, config.name);
  const existingRecord = await readAdoptionRecord(directory);
  const dataDirectory = await resolveDataDirectoryToAdopt(request, existingRecord);
  const endpoint = await resolveAdoptionEndpoint(dataDirectory, installation.account, config, request);
  try {
    return await withConnection(
      endpoint,
      { timeoutMs: ADOPTION_TIMEOUT_MS, applicationName: 'understudy_adopt' },
      connection =>
        withClusterState(config, state =>
          new Adoption(config, request, {
            paths,
            secrets,
            ...installation,
            existingRecord,
            dataDirectory,
            connection,
            endpoint,
          }).run(state),
        ),
    );
  } catch (error) {
    throw toAdoptionError(error, endpoint);
  }
}

interface AdoptionInputs {
  readonly paths: ClusterPaths;
  readonly secrets: ClusterSecrets;
  readonly provider: PostgresProvider;
  readonly account: OsAccount | null;
  readonly existingRecord: AdoptionRecord | null;
  readonly dataDirectory: string;
  readonly connection: Connection;
  readonly endpoint: Endpoint;
}

class Adoption {
  readonly #config: ServiceSettings;
  readonly #request: AdoptRequest;
  readonly #inputs: AdoptionInputs;

  constructor(config: ServiceSettings, request: AdoptRequest, inputs: AdoptionInputs) {
    this.#config = config;
    this.#request = request;
    this.#inputs = inputs;
  }

  async run(state: ClusterState | null): Promise<AdoptionReport> {
    const { name, settings } = this.#config;
    const { connection, dataDirectory, existingRecord } = this.#inputs;
    const { superuser, superuserRole, replication, router } = this.#inputs.secrets;
    const credentials = { superuser, superuserRole, replication, router };
    const inspectedServer = await inspectServerForAdoption(connection, {
      dataDirectory,
      credentials,
      host: settings.host,
      port: settings.memberPort,
    });
    const comparison = await compareAdoptedServer(this.#config, this.#inputs);
    const primary = inspectedServer.replication.kind === 'replica' ? this.#findPrimary(state) : null;
    const clusterPrimary = primary && (await probePrimary(primary));
    const primarySettings =
      primary && clusterPrimary?.kind === 'reachable' ? await readServerWideSettings(primary) : {};
    const options = await buildPlannedServerSetup(this.#config, this.#inputs);
    const findings = sortBySeverity([
      ...checkAdoption({ server: inspectedServer, options, state, clusterPrimary }),
      ...comparison.findings,
      ...compareReplicaSettings(comparison.settings, primarySettings),
    ]);
    const report = {
      member: name,
      role: inspectedServer.replication.kind,
      findings,
      steps: describeSteps(this.#config, inspectedServer),
    };
    const isRefused = findings.some(({ level }) => level === 'stop');
    if (isRefused || this.#request.mode === 'dry-run')
      return { ...report, outcome: isRefused ? 'refused' : 'possible' };
    const record = existingRecord ?? (await buildAdoptionRecord(inspectedServer, comparison.settings));
    await this.#apply(inspectedServer, comparison.settings, record, state);
    return { ...report, outcome: 'adopted' };
  }

  async #apply(
    inspectedServer: InspectedServer,
    serverSettings: ServerWideSettings,
    record: AdoptionRecord,
    state: ClusterState | null,
  ): Promise<void> {
    const { paths, secrets, provider, account, connection } = this.#inputs;
    const config = this.#config;
    for (const folder of [paths.root, paths.run, paths.log, paths.members]) ensureTraversableDirectory(folder);
    const lock = lockDirectory(paths.lock);
    try {
      writeDirectoryMarker(paths, createDirectoryMarker(config.settings, provider));
      const options = buildAgentOptions(config, { paths, secrets, provider, listenHost: config.settings.host });
      const spec = await prepareServerSpec(options, provider, account, record);
      await writeAdoptionRecord(account, options.directory, record);
      await writeSettingsForClones(spec, record, serverSettings);
      const context: AdoptionContext = {
        config,
        spec,
        record,
        inspectedServer,
        connection,
        onProgress: this.#request.onProgress,
      };
      if (inspectedServer.replication.kind === 'replica') await adoptReplica(context, state!);
      // If the cluster already exists, this is a repeated adoption and the primary's agent may have configured
      // synchronous replication since. Adopting the primary again would reset that configuration, and commits would no
      // longer wait for replicas.
      else if (!hasActiveCluster(state)) {
        await adoptPrimary(context);
        await this.#createCluster(state, inspectedServer.systemId, inspectedServer.replication.timeline);
      }
      await disableDebianAutostart(record);
    } finally {
      lock.release();
    }
  }

  /** Writes the cluster's initial state into etcd. */
  async #createCluster(expected: ClusterState | null, systemId: string, timeline: number): Promise<void> {
    const { paths } = this.#inputs;
    const { settings, etcd, name } = this.#config;
    const primary = {
      name: settings.cluster,
      spec: buildMemberSpec(this.#config),
      durability: durabilityFromSettings(settings),
      systemId,
      timeline,
      promisedTerm: this.#promisedTerm,
      atMs: Date.now(),
    };
    const next = createAdoptedState(expected, primary);
    const store = await EtcdStore.open(etcd, () => next);
    try {
      if (!(await compareAndSwap(store, expected, next)))
        throw new UnderstudyError('adoption-failed', {
          why: 'somebody else has changed the cluster in the store meanwhile',
        });
    } finally {
      await store.close();
    }
    const emptyState = { ...next, rule: null, proposal: null, members: {} };
    new EventLog(paths.events).appendStateChange(
      emptyState,
      next,
      `The running primary was adopted as ${name}, on timeline ${timeline}.`,
    );
  }

  /**
   * The highest term that this member has promised (voted in), as recorded on disk. 0 if the member has never taken
   * part in an election.
   */
  get #promisedTerm(): number {
    return new PromisedTermFile(memberDirectory(this.#inputs.paths, this.#config.name)).term;
  }

  /** Returns the endpoint of the replication role on the cluster's primary, if that is another member. */
  #findPrimary(state: ClusterState | null): Endpoint | null {
    const primary = state?.rule ? state.members[state.rule.primary] : undefined;
    if (!primary || primary.id === this.#config.name) return null;
    const { host, port } = primary;
    return {
      host,
      port,
      user: REPLICATION_ROLE,
      password: this.#inputs.secrets.replication,
      tls: this.#config.machineTls,
    };
  }
}

/** Compares the server's contents with the installation that Understudy would run it with. */
export async function compareAdoptedServer(
  { settings }: MemberServerConfig,
  { provider, account, endpoint }: Pick<AdoptionInputs, 'provider' | 'account' | 'endpoint'>,
): Promise<{ readonly findings: readonly AdoptionCheckResult[]; readonly settings: ServerWideSettings }> {
  const options = { provider, account, operatorSettings: settings.postgres, usesFiles: true };
  const inspection = await inspectServerAndInstallation(endpoint, options);
  return {
    findings: compareServerWithInstallation({ ...inspection, method: 'adoption' }),
    settings: inspection.source.settings,
  };
}

/** Describes how Understudy would run the server, for comparison with how it runs now. */
export async function buildPlannedServerSetup(
  { name, settings, machineTls, applyDelayMs }: MemberServerConfig,
  {
    provider,
    account,
    secrets,
    paths,
  }: Pick<AdoptionInputs, 'provider' | 'account' | 'paths'> & {
    readonly secrets: Pick<ClusterSecrets, 'superuserRole'>;
  },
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
    isDelayedReplica: applyDelayMs > 0,
    promisedTerm: new PromisedTermFile(directory).term,
  };
}

/**
 * Returns true if the stored cluster has a primary and is still managed by Understudy (`understudy release` has not
 * been run). When a primary is being adopted into such a cluster, the adoption checks have already verified that the
 * stored primary is this member.
 */
function hasActiveCluster(state: ClusterState | null): boolean {
  return state !== null && state.rule !== null && state.released === undefined;
}

/** Writes `next` only if the store still holds `expected`. Returns true if the store holds `next` afterwards. */
async function compareAndSwap(store: EtcdStore, expected: ClusterState | null, next: ClusterState): Promise<boolean> {
  const { revision, state } = await store.read();
  if (JSON.stringify(state) === JSON.stringify(next)) return true;
  return (
    JSON.stringify(state) === JSON.stringify(expected) && (await store.compareAndSwap(revision, next)).kind === 'done'
  );
}

/** Returns the real path of the running server's data directory. Throws `bad-usage` or `adoption-refused`. */
export async function resolveDataDirectoryToAdopt(
  { dataDirectory }: AdoptRequest,
  existingRecord: AdoptionRecord | null,
): Promise<string> {
  const configured = dataDirectory ?? existingRecord?.dataDirectory;
  if (configured === undefined)
    throw new UnderstudyError('bad-usage', {
      why: '--pgdata is missing (SHOW data_directory tells you the path)',
      help: 'understudy adopt --help',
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
export async function resolveAdoptionEndpoint(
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

/** Calls `use` with the store's current state, or with null if the store is empty. */
async function withClusterState<T>(
  { etcd }: ServiceSettings,
  use: (state: ClusterState | null) => Promise<T>,
): Promise<T> {
  const store = await EtcdStore.open(etcd, null);
  try {
    return await use(store === null ? null : (await store.read()).state);
  } finally {
    await store?.close();
  }
}

/** Describes the steps of the adoption, in order, for the user. */
function describeSteps(
  { name, settings }: ServiceSettings,
  { replication, settings: { hba_file, config_file } }: InspectedServer,
): readonly string[] {
  const files = [
    `Lines at the end of ${config_file} include the settings of ${name}; the file itself stays as it is.`,
    `Lines at the top of ${hba_file} admit Understudy's own roles; existing rules are kept.`,
    'A reload applies them. Settings that need a restart wait for `understudy restart`.',
  ];
  if (replication.kind === 'primary')
    return [
      'The Understudy roles are created, or their passwords are set.',
      ...files,
      `The cluster ${settings.cluster} is created in the store with ${name} as its primary, on timeline ${replication.timeline}. Commits wait for no replica yet.`,
    ];
  return [
    `A slot for ${name} is created on the primary.`,
    ...files,
    'It streams from the primary under its new name; the slot that it used before is dropped.',
  ];
}

/**
 * Converts an etcd or PostgreSQL error during adoption into an UnderstudyError. Other errors are returned unchanged.
 */
export function toAdoptionError(error: unknown, { host, user }: Endpoint): unknown {
  if (error instanceof EtcdError)
    return new UnderstudyError('store-unreachable', { why: error.message }, { cause: error });
  if (!(error instanceof PostgresError)) return error;
  if (error.code === 'authentication-failed')
    return new UnderstudyError('adoption-login', { role: user ?? '', host, why: error.message }, { cause: error });
  return new UnderstudyError('adoption-failed', { why: error.message }, { cause: error });
}
