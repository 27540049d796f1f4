// Handles `up` for a cluster that is already running.

import { EXIT, type ExitCode, UnderstudyError } from '@understudy/core/cluster';
import type { LoadedSettings } from '../settings/load.ts';
import { archiveSpec } from '../supervisor/archive.ts';
import { durabilityOf } from '../supervisor/members.ts';
import { Patience } from '../supervisor/patience.ts';
import { clusterPaths } from '../supervisor/paths.ts';
import type { RuntimeInfo } from '../supervisor/runtime-file.ts';
import { readStateFile } from '../store/embedded.ts';
import { ApiClient } from './api-client.ts';
import type { CommandContext } from './context.ts';
import { exitOfVerdict } from './status-view.ts';
import { apiUrl, localCluster } from './target.ts';
import { printReached, reachedBy } from './up-result.ts';
import type { UpOptions } from './up-settings.ts';
import { pause, poll } from '../waiting.ts';

/** How long to wait for a supervisor that another command has just started to listen. */
const LISTEN_LIMIT_MS = 120_000;
const CHECK_EVERY_MS = 100;
const ADD_REPLICA_LIMIT_MS = 3_600_000;

/** Adds replicas if --replicas asks for more than exist, and prints the status. With --detach it first waits for the cluster to be healthy. Throws `needs-restart` or `timed-out`. */
export async function joinRunning(
  directory: string,
  loaded: LoadedSettings,
  context: CommandContext,
  options: UpOptions,
): Promise<ExitCode> {
  const runtime = await poll(() => localCluster(directory).runtime, LISTEN_LIMIT_MS, 100);
  if (!runtime) throw new UnderstudyError('timed-out', { what: `An answer of the supervisor of ${directory}`, limitMs: LISTEN_LIMIT_MS });
  const client = new ApiClient(apiUrl(runtime), runtime.token);
  context.terminal.err(`This cluster is already running (supervisor process ${runtime.pid}).\n`);
  requireSame(loaded, directory, runtime);
  warnOfOtherPorts(loaded, runtime, context);
  if (loaded.sources.get('replicas') === 'flag') await completeReplicas(client, loaded.settings.replicas, context);
  if (options.detach) await whenHealthyOrStalled(client);
  const reached = await reachedBy(client, runtime.token, 'detached');
  printReached(reached, context, options.json ?? false);
  return options.detach ? exitOfVerdict(reached.status.verdict) : EXIT.ok;
}

/** Waits until the cluster is healthy or stops making progress. The caller prints the status in either case. */
async function whenHealthyOrStalled(client: ApiClient): Promise<void> {
  const patience = new Patience(performance.now());
  for (;;) {
    const status = await client.status();
    if (status.verdict === 'healthy' || patience.isOver(status, performance.now())) return;
    await pause(CHECK_EVERY_MS);
  }
}

/** Throws `needs-restart` if a flag changes a setting that a running cluster cannot apply, rather than ignoring the flag. */
function requireSame({ settings, sources }: LoadedSettings, directory: string, { router }: RuntimeInfo): void {
  const { archive, durability } = readStateFile(clusterPaths(directory).state).state;
  const options = [
    { option: '--backups-to', key: 'backups.to', isSame: (archiveSpec(archive, settings)?.to ?? null) === (archive?.to ?? null) },
    { option: '--durability', key: 'durability', isSame: durabilityOf(settings).mode === durability.mode },
    { option: '--host', key: 'host', isSame: settings.host === router.host },
  ];
  const changed = options.find(({ key, isSame }) => sources.get(key) === 'flag' && !isSame);
  if (changed) throw new UnderstudyError('needs-restart', { path: directory, option: changed.option });
}

function warnOfOtherPorts({ settings, sources }: LoadedSettings, runtime: RuntimeInfo, context: CommandContext): void {
  const differs = (key: 'port' | 'httpPort', now: number): boolean => sources.get(key) === 'flag' && settings[key] !== now;
  if (differs('port', runtime.router.port) || differs('httpPort', runtime.http.port)) {
    context.terminal.err(`It keeps its ports ${runtime.router.port} and ${runtime.http.port}. To change them, stop the cluster first.\n`);
  }
}

async function completeReplicas(client: ApiClient, wanted: number, context: CommandContext): Promise<void> {
  const have = (await client.status()).members.length - 1;
  if (wanted < have) {
    context.terminal.err(`It keeps its ${have} replicas. To remove one, use \`understudy replica remove\`.\n`);
  }
  for (let i = have; i < wanted; i++) {
    context.terminal.err(`Adding replica ${i + 1} of ${wanted}…\n`);
    await client.operate('POST', '/replicas', {}, ADD_REPLICA_LIMIT_MS);
  }
}
