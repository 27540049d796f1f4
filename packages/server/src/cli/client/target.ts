// Finds the cluster that a command addresses, through --data or --url, and creates a client for its API.

import { resolve } from 'node:path';
import { type SourceTlsSettings, UnderstudyError } from '@understudy/core/cluster';
import { isPlainRemoteUrl } from '@understudy/core/routing';
import { existsSync, readFileSync } from '@understudy/os/fs';
import { type ImportStatus, readImportStatus, summarizeImport } from '../../cluster-dir/import-status.ts';
import { findLockHolderPid } from '../../cluster-dir/lock.ts';
import { type ClusterPaths, clusterPaths } from '../../cluster-dir/paths.ts';
import { listRegisteredClusters } from '../../cluster-dir/registry.ts';
import { listRunningProxies } from '../../cluster-dir/running-proxies.ts';
import { type RuntimeFileContents, readRuntimeFile } from '../../cluster-dir/runtime-file.ts';
import { settingsFromEnvironment } from '../../settings/environment.ts';
import { type LoadedSettings, loadSettings, readSettingsFile, type SettingsInput } from '../../settings/load.ts';
import type { CommandContext, CommonCliOptions } from '../context/command-context.ts';
import { findClusterDirectory } from '../options/data-dir.ts';
import { ApiClient } from './api-client.ts';

/** A cluster in a directory of this machine. */
export interface LocalCluster {
  readonly paths: ClusterPaths;
  /**
   * The contents of the supervisor's runtime file, such as the API address and token. Null if no supervisor is running,
   * or if the supervisor has not yet written the file.
   */
  readonly runtime: RuntimeFileContents | null;
  /** The PID of the running supervisor, known even before it writes its runtime file. Null if none is running. */
  readonly supervisorPid: number | null;
}

export function inspectLocalCluster(directory: string): LocalCluster {
  const paths = clusterPaths(directory);
  const supervisorPid = findLockHolderPid(paths.lock);
  const runtime = supervisorPid === null ? null : readRuntimeFile(paths.runtimeFile);
  return { paths, supervisorPid, runtime: runtime?.pid === supervisorPid ? runtime : null };
}

/**
 * Inspects the cluster directory that is set by --data, the environment or the configuration file. If none of them sets
 * a directory, inspects the default one. A file that was changed or broken after `up` does not hide the cluster that
 * was started in this project, except from `destroy` and `restore`, which must not guess. An
 * invalid environment variable is only a warning, unless it may be meant to locate the cluster.
 */
export async function findLocalCluster(
  context: CommandContext,
  options: CommonCliOptions,
  command: string,
): Promise<LocalCluster> {
  const input = { flags: { data: options.data }, env: context.env, cwd: context.cwd, command, configPath: null };
  const mayGuess = command !== 'destroy' && command !== 'restore';
  let loadedSettings: LoadedSettings;
  let isFileBroken = false;
  try {
    loadedSettings = await loadSettings(input);
  } catch (error) {
    const env = options.data === undefined ? selectLocationVariables(context.env) : {};
    try {
      loadedSettings = await loadSettings({ ...input, env });
    } catch {
      if (!mayGuess && options.data === undefined) throw error;
      loadedSettings = await loadLocationSettings({ ...input, env });
      isFileBroken = true;
    }
    if (!options.json) context.terminal.err(`warning: ${(error as Error).message}\n`);
  }
  const cluster = inspectLocalCluster(await findClusterDirectory(loadedSettings, context.cwd));
  if (!mayGuess || cluster.supervisorPid !== null || (loadedSettings.sources.get('data') ?? 'file') !== 'file')
    return cluster;
  if (!isFileBroken && existsSync(cluster.paths.marker)) return cluster;
  const startedHere = (await listRegisteredClusters()).filter(
    ({ project }) => project === loadedSettings.projectDirectory,
  );
  const running = startedHere.map(({ directory }) => inspectLocalCluster(directory));
  return running.find(({ supervisorPid }) => supervisorPid !== null) ?? cluster;
}

/** Returns the variables that locate the cluster. Throws `unknown-key`, as a misspelled name may be one. */
function selectLocationVariables(env: SettingsInput['env']): SettingsInput['env'] {
  settingsFromEnvironment(env);
  const { UNDERSTUDY_DATA, UNDERSTUDY_CLUSTER, UNDERSTUDY_CONFIG } = env;
  return { UNDERSTUDY_DATA, UNDERSTUDY_CLUSTER, UNDERSTUDY_CONFIG };
}

/** Takes from a broken file only the keys that locate the cluster, if they can be read. */
async function loadLocationSettings(input: SettingsInput): Promise<LoadedSettings> {
  try {
    const { path, content } = (await readSettingsFile(input))!;
    const entries = Object.entries(content).filter(([key]) => key === 'data' || key === 'cluster');
    return await loadSettings(input, { path, content: Object.fromEntries(entries) });
  } catch {
    return await loadSettings(input, null);
  }
}

/** Returns the URL from --url or UNDERSTUDY_URL, or undefined for a local cluster. --data overrides the latter. */
export function findRemoteUrl({ env }: CommandContext, { url, data }: CommonCliOptions): string | undefined {
  return url ?? (data === undefined ? env['UNDERSTUDY_URL'] || undefined : undefined);
}

/**
 * Returns the TLS options for connecting directly to the cluster's PostgreSQL servers, or null if no certificate
 * authority is configured. In a multi-machine cluster, the servers refuse unencrypted remote connections. Their
 * certificates are signed by the same authority as the API's certificate, so the API's CA file is used.
 */
export async function resolvePostgresTlsOptions(
  context: CommandContext,
  options: CommonCliOptions,
  command: string,
): Promise<SourceTlsSettings | null> {
  const isRemote = findRemoteUrl(context, options) !== undefined;
  const caPath = options.ca ?? context.env['UNDERSTUDY_CA'];
  const runtime = isRemote ? null : (await findLocalCluster(context, options, command)).runtime;
  const rootCert = isRemote ? (caPath ? resolve(context.cwd, caPath) : null) : (runtime?.http.ca ?? null);
  return rootCert === null ? null : { mode: 'verify-ca', rootCert, cert: null, key: null };
}

/**
 * Returns a client for the API of the target cluster. Throws the errors of {@link createLocalClient} if a local
 * cluster has no API to connect to.
 */
export async function connectToApi(
  context: CommandContext,
  options: CommonCliOptions,
  command: string,
): Promise<ApiClient> {
  const url = findRemoteUrl(context, options);
  if (url) {
    const ca = options.ca ?? context.env['UNDERSTUDY_CA'];
    const caCertificate = ca ? readCaCertificate(resolve(context.cwd, ca), command) : null;
    const token = context.env['UNDERSTUDY_TOKEN'] || null;
    const allowsPlain = /^(true|1|yes|on)$/i.test(context.env['UNDERSTUDY_HTTP_ALLOW_PLAIN'] ?? '');
    if (isPlainRemoteUrl(new URL(validateUrl(url, command))) && token !== null && !allowsPlain)
      throw new UnderstudyError('token-needs-tls', { url });
    return new ApiClient(url, token, caCertificate);
  }
  const cluster = await findLocalCluster(context, options, command);
  return createLocalClient(cluster);
}

/** Like `connectToApi`, but also finds a proxy for external servers: by its URL, or by the working directory. */
export async function connectToClusterOrProxy(
  context: CommandContext,
  options: CommonCliOptions,
  command: string,
): Promise<ApiClient> {
  const url = findRemoteUrl(context, options)?.replace(/\/+$/, '');
  const proxies = options.data === undefined ? await listRunningProxies() : [];
  const [proxy, other] = proxies.filter(each => (url === undefined ? each.cwd === context.cwd : each.url === url));
  if (proxy === undefined) return await connectToApi(context, options, command);
  if (url === undefined) {
    const cluster = await findLocalCluster(context, options, command);
    if (cluster.supervisorPid !== null) return createLocalClient(cluster);
  }
  if (other === undefined) return new ApiClient(proxy.url, proxy.token);
  const why = `several proxies run here, such as ${proxy.url} and ${other.url}; name one`;
  throw new UnderstudyError('bad-option', { option: '--url', why, command });
}

/** Returns a client for a local cluster's API. Throws `no-cluster`, `not-running` or `still-following`. */
export function createLocalClient(cluster: LocalCluster): ApiClient {
  const { paths, runtime } = cluster;
  if (runtime) {
    const { ca } = runtime.http;
    return new ApiClient(apiUrl(runtime), runtime.token, ca === undefined ? null : readCaCertificate(ca, 'status'));
  }
  requireNoRunningImport(cluster);
  throw new UnderstudyError(existsSync(paths.marker) ? 'not-running' : 'no-cluster', { path: paths.root });
}

/** Returns the status of the import that has yet to create this cluster, or null if there is none. */
export function findUnfinishedImport({ paths, runtime, supervisorPid }: LocalCluster): ImportStatus | null {
  const status = runtime === null && existsSync(paths.copyMarker) ? readImportStatus(paths) : null;
  if (status === null) return null;
  const slots = existsSync(paths.importSource) ? status.slots : [];
  return { ...status, slots, ...(supervisorPid !== status.pid && { phase: 'interrupted', lagBytes: null }) };
}

/** Throws `still-following` while an import runs in the cluster's directory. */
export function requireNoRunningImport(cluster: LocalCluster): void {
  const status = cluster.supervisorPid === null ? null : findUnfinishedImport(cluster);
  if (status)
    throw new UnderstudyError('still-following', { path: cluster.paths.root, progress: summarizeImport(status) });
}

/** Returns the URL of a local cluster's API. A wildcard listen address is replaced by loopback. */
export function apiUrl({ http }: RuntimeFileContents): string {
  const host = http.host === '0.0.0.0' ? '127.0.0.1' : http.host === '::' ? '::1' : http.host;
  return `${http.ca === undefined ? 'http' : 'https'}://${host.includes(':') ? `[${host}]` : host}:${http.port}`;
}

/** Reads the certificate of the authority that must have signed the API's certificate. */
function readCaCertificate(path: string, command: string): string {
  try {
    return readFileSync(path, 'utf8');
  } catch (error) {
    throw new UnderstudyError(
      'bad-option',
      { option: '--ca', why: (error as Error).message, command },
      { cause: error },
    );
  }
}

function validateUrl(text: string, command: string): string {
  const url = URL.canParse(text) ? new URL(text) : null;
  if (url?.protocol === 'http:' || url?.protocol === 'https:') return text;
  throw new UnderstudyError('bad-option', {
    option: '--url',
    why: `${text} is not a URL such as http://127.0.0.1:8008`,
    command,
  });
}
