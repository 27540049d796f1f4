// Handles `up` for a cluster that is already running.

import { EXIT_CODES, type ExitCode, UnderstudyError } from '@understudy/core/cluster';
import { pollUntil, sleep } from '@understudy/os';
import { readStateFile } from '@understudy/store';
import { clusterPaths } from '../../cluster-dir/paths.ts';
import type { RuntimeFileContents } from '../../cluster-dir/runtime-file.ts';
import { resolveArchiveSpec } from '../../provision/archive-config.ts';
import type { LoadedSettings } from '../../settings/load.ts';
import { StallTimeout } from '../../supervisor/stall-timeout.ts';
import { ApiClient } from '../client/api-client.ts';
import { fetchConnectionInstructions, printConnectionInstructions } from '../client/connection-info.ts';
import { apiUrl, inspectLocalCluster } from '../client/target.ts';
import { reportWhileWaiting } from '../client/wait-report.ts';
import type { CommandContext } from '../context/command-context.ts';
import type { UpOptions } from '../options/up.ts';
import { exitCodeForHealth } from '../output/status-view.ts';

/**
 * How long to wait for the supervisor's API to listen. Another command may have started the supervisor only a moment
 * ago.
 */
const LISTEN_TIMEOUT_MS = 120_000;
const POLL_INTERVAL_MS = 100;
const ADD_REPLICA_TIMEOUT_MS = 3_600_000;

/**
 * Adds replicas if --replicas asks for more than exist, and prints how to connect. With --detach, waits for the cluster
 * to become healthy before printing. Returns null if the supervisor exits before it listens. Throws
 * `needs-restart` or `timed-out`.
 */
export async function handleAlreadyRunningCluster(
  directory: string,
  loadedSettings: LoadedSettings,
  context: CommandContext,
  options: UpOptions,
): Promise<ExitCode | null> {
  const findRuntime = (): RuntimeFileContents | 'exited' | null => {
    const { supervisorPid, runtime } = inspectLocalCluster(directory);
    return supervisorPid === null ? 'exited' : runtime;
  };
  const runtime = await pollUntil(findRuntime, { timeoutMs: LISTEN_TIMEOUT_MS, intervalMs: POLL_INTERVAL_MS });
  if (runtime === 'exited') return null;
  if (!runtime)
    throw new UnderstudyError('timed-out', {
      what: `An answer of the supervisor of ${directory}`,
      limitMs: LISTEN_TIMEOUT_MS,
    });
  const client = new ApiClient(apiUrl(runtime), runtime.token);
  context.terminal.err(`This cluster is already running (supervisor process ${runtime.pid}).\n`);
  await requireNoRestartNeeded(loadedSettings, directory, runtime);
  warnAboutIgnoredPorts(loadedSettings, runtime, context);
  if (loadedSettings.sources.get('replicas') === 'flag')
    await addMissingReplicas(client, loadedSettings.settings.replicas, context);
  if (options.detach) await waitUntilReadyOrStalled(client);
  const info = await fetchConnectionInstructions(client, runtime.token, 'detached');
  printConnectionInstructions(info, context, options.json ?? false);
  return options.detach ? exitCodeForHealth(info.status.verdict) : EXIT_CODES.ok;
}

/** Waits until the cluster is ready or stops making progress. The caller prints the status. */
async function waitUntilReadyOrStalled(client: ApiClient): Promise<void> {
  const stallTimeout = new StallTimeout(performance.now());
  for (;;) {
    const status = await client.status();
    if (status.ready || stallTimeout.hasStalled(status, performance.now())) return;
    await sleep(POLL_INTERVAL_MS);
  }
}

/**
 * Throws `needs-restart` if a flag changes a setting that takes effect only when the cluster starts. Without this
 * check, the flag would be silently ignored.
 */
async function requireNoRestartNeeded(
  { settings, sources }: LoadedSettings,
  directory: string,
  { router }: RuntimeFileContents,
): Promise<void> {
  const { archive, durability } = (await readStateFile(clusterPaths(directory).state)).state;
  const options = [
    {
      option: '--backups-to',
      key: 'backups.to',
      isUnchanged: (resolveArchiveSpec(archive, settings)?.to ?? null) === (archive?.to ?? null),
    },
    {
      option: '--backups-key-file',
      key: 'backups.keyFile',
      isUnchanged: resolveArchiveSpec(archive, settings)?.keyFile === archive?.keyFile,
    },
    {
      option: '--durability',
      key: 'durability',
      isUnchanged: settings.durability === durability.mode,
    },
    { option: '--host', key: 'host', isUnchanged: settings.host === router.host },
  ];
  const changed = options.find(({ key, isUnchanged }) => sources.get(key) === 'flag' && !isUnchanged);
  if (changed) throw new UnderstudyError('needs-restart', { path: directory, option: changed.option });
}

function warnAboutIgnoredPorts(
  { settings, sources }: LoadedSettings,
  runtime: RuntimeFileContents,
  context: CommandContext,
): void {
  const flagDiffers = (key: 'port' | 'httpPort', currentPort: number): boolean =>
    sources.get(key) === 'flag' && settings[key] !== currentPort;
  if (flagDiffers('port', runtime.router.port) || flagDiffers('httpPort', runtime.http.port)) {
    context.terminal.err(
      `It keeps its ports ${runtime.router.port} and ${runtime.http.port}. To change them, stop the cluster first.\n`,
    );
  }
}

async function addMissingReplicas(client: ApiClient, requestedCount: number, context: CommandContext): Promise<void> {
  const existingCount = (await client.status()).members.length - 1;
  if (requestedCount < existingCount) {
    context.terminal.err(`It keeps its ${existingCount} replicas. To remove one, use \`understudy replica remove\`.\n`);
  }
  for (let i = existingCount; i < requestedCount; i++) {
    context.terminal.err(`Adding replica ${i + 1} of ${requestedCount}…\n`);
    await reportWhileWaiting(
      context.terminal,
      client,
      client.performOperation('POST', '/replicas', {}, ADD_REPLICA_TIMEOUT_MS),
    );
  }
}
