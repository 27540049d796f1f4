// Reads the settings that describe a standby cluster's source (the cluster that it replicates from), and checks that
// the source is reachable and compatible.

import {
  type ClusterState,
  formatErrorWithDetail,
  formatSourceAddress,
  PostgresError,
  parseSourceConninfo,
  type Settings,
  type SourceConnectionSpec,
  type SourceServerFault,
  type StandbyClusterSpec,
  standbyClusterSlotName,
  UnderstudyError,
} from '@understudy/core/cluster';
import { chooseSourceServer, type ObservedSourceServer } from '@understudy/core/failover';
import { readFile } from '@understudy/os/fs';
import {
  type Credentials,
  deriveAgentLogin,
  type Endpoint,
  type TlsFilePaths,
  withConnection,
} from '@understudy/postgres/client';
import { REPLICATION_ROLE, readDefaultHotStandbyLimits } from '@understudy/postgres/config';
import { observeSourceServer, type SourceServerRequirements, toSourceServerFault } from '@understudy/postgres/instance';
import type { ProgressListener } from '../cluster-dir/progress.ts';
import { type ClusterSecrets, readSecrets } from '../cluster-dir/secrets.ts';
import type { SettingSource } from '../settings/load.ts';
import type { PostgresInstallation } from './binaries.ts';
import { requireCompatibleInstallation } from './import-checks.ts';
import type { DataOrigin } from './origin.ts';

const CHECK_TIMEOUT_MS = 5000;

/**
 * Returns the connection settings and the secrets of a new standby cluster's source. The standby cluster needs those
 * secrets because it replicates the source's roles. Both fields are null for an ordinary cluster. Throws `bad-option`
 * or `state-corrupt`.
 */
export async function readStandbySourceAndSecrets({ standby }: Settings): Promise<{
  readonly source: SourceConnectionSpec | null;
  readonly secrets: ClusterSecrets | null;
}> {
  if (standby.of === null) return { source: null, secrets: null };
  if (standby.secrets === null)
    throw new UnderstudyError('bad-option', {
      option: '--standby-secrets',
      why: 'is missing: the standby needs the passwords in the secrets.json of the source',
      command: 'up',
    });
  return { source: parseStandbyOfOption(standby.of), secrets: await readSecrets(standby.secrets) };
}

/** Returns the `standby` field of a new cluster's state, or an empty object for an ordinary cluster. */
export function initialStandbyClusterState({ standby }: Settings): Pick<ClusterState, 'standby'> {
  return standby.of === null ? {} : { standby: { source: parseStandbyOfOption(standby.of), sinceMs: Date.now() } };
}

/** Parses the value of --standby-of. Throws `bad-option`. */
export function parseStandbyOfOption(text: string): SourceConnectionSpec {
  const result = parseSourceConninfo(text);
  if (!result.ok)
    throw new UnderstudyError('bad-option', { option: '--standby-of', why: result.reason, command: 'up' });
  return result.source;
}

/**
 * Reads the password of a dedicated replication role at the source. Returns an empty object if the cluster's own
 * replication password is used. Throws `bad-config`.
 */
export async function readStandbySourcePassword({ standby }: Settings): Promise<Pick<Credentials, 'source'>> {
  if (standby.passwordFile === null) return {};
  try {
    return { source: (await readFile(standby.passwordFile, 'utf8')).trim() };
  } catch (error) {
    throw new UnderstudyError(
      'bad-config',
      { path: standby.passwordFile, why: (error as Error).message },
      { cause: error },
    );
  }
}

interface StandbyCheckOptions {
  readonly origin: DataOrigin | null;
  readonly progress: ProgressListener;
  readonly signal?: AbortSignal;
}

/**
 * Checks, before anything is created, that the source responds and that this machine's binaries can replicate from it
 * and read its data. Throws `source-unusable` if the check fails, and `bad-option` if --from is given too. Also throws
 * the errors of `readStandbySourceAndSecrets`.
 */
export async function requireUsableStandbySource(
  settings: Settings,
  installation: PostgresInstallation,
  { origin, progress, signal }: StandbyCheckOptions,
): Promise<void> {
  if (origin !== null)
    throw new UnderstudyError('bad-option', {
      option: '--from',
      why: 'cannot be used with --standby-of, which copies the source',
      command: 'up',
    });
  const { source, secrets } = await readStandbySourceAndSecrets(settings);
  if (source === null || secrets === null) return;
  const password = (await readStandbySourcePassword(settings)).source ?? secrets.replication;
  const { endpoint: server } = await checkSourceCluster(source, {
    password,
    tls: null,
    requirements: {
      systemId: null,
      major: installation.provider.version.major,
      standbyLimits: await readDefaultHotStandbyLimits(installation, settings.postgres),
      slotName: standbyClusterSlotName(settings.cluster),
    },
  });
  // The replication role cannot read tables, and may be unable to connect to some databases.
  const fallbacks = [{ user: server.user!, password }];
  const endpoint = source.user === null ? { ...server, ...deriveAgentLogin(secrets), fallbacks } : server;
  const refuse = (why: string): UnderstudyError => new UnderstudyError('source-unusable', { why });
  const options = { ...installation, operatorSettings: settings.postgres, signal };
  const warnings = await requireCompatibleInstallation(
    endpoint,
    { ...options, method: 'standby-cluster' },
    progress,
    refuse,
  ).catch((error: unknown) => {
    throw error instanceof PostgresError ? refuse(formatErrorWithDetail(error)) : error;
  });
  for (const message of warnings) progress({ kind: 'step', step: 'restore', state: 'done', message });
}

interface SourceCheckOptions {
  readonly password: string;
  /**
   * The TLS files used between this cluster's members. They are also used to connect to the source if the source's
   * connection settings name no TLS files.
   */
  readonly tls: TlsFilePaths | null;
  readonly requirements: SourceServerRequirements;
}

/**
 * Returns the server of the source cluster that a standby would stream from. Throws `source-unusable` if none accepts
 * a connection, or if any is incompatible.
 */
export async function checkSourceCluster(
  source: SourceConnectionSpec,
  { password, tls, requirements }: SourceCheckOptions,
): Promise<{ readonly endpoint: Endpoint; readonly status: ObservedSourceServer }> {
  const servers: ObservedSourceServer[] = [];
  const login = { user: source.user ?? REPLICATION_ROLE, password, tls: source.tls ?? tls };
  const faults = await Promise.all(
    source.hosts.map(async (address): Promise<SourceServerFault | null> => {
      try {
        const { server } = await withConnection({ ...address, ...login }, { timeoutMs: CHECK_TIMEOUT_MS }, connection =>
          observeSourceServer(connection, address, requirements),
        );
        servers.push(server);
        return null;
      } catch (error) {
        return toSourceServerFault(address, error);
      }
    }),
  );
  const incompatible = faults.find(fault => fault !== null && fault.code !== 'unreachable' && fault.code !== 'login');
  const usable = chooseSourceServer(servers, null);
  if (usable && !incompatible) return { endpoint: { host: usable.host, port: usable.port, ...login }, status: usable };
  const fault = incompatible ?? faults[0]!;
  throw new UnderstudyError('source-unusable', { why: `${formatSourceAddress(fault)}: ${fault.why}` });
}

/**
 * Returns the `standby` field that an existing cluster's state should have, given the `standby.of` setting.
 *
 * For a standby cluster, the setting replaces the source's connection settings. A writable cluster is never demoted,
 * because the setting may be left over in the configuration file from before a promotion. Throws `not-a-standby` if the
 * setting is given as a command-line flag for a writable cluster.
 */
export function resolveStandbySpec(
  { standby }: ClusterState,
  settings: Settings,
  settingOrigin: SettingSource | undefined,
  path: string,
): StandbyClusterSpec | null {
  if (settingOrigin === undefined || settings.standby.of === null) return standby ?? null;
  if (!standby) {
    if (settingOrigin === 'flag') throw new UnderstudyError('not-a-standby', { path });
    return null;
  }
  return { ...standby, source: parseStandbyOfOption(settings.standby.of) };
}
