// `understudy fork`: restores a local cluster's archive to a chosen point in time, and starts the result as a separate
// cluster.

import { resolve } from 'node:path';
import { formatRecoveryTarget } from '@understudy/core/archive';
import { type ExitCode, UnderstudyError } from '@understudy/core/cluster';
import { existsSync, readdirSync } from '@understudy/os/fs';
import type { ClusterPaths } from '../../cluster-dir/paths.ts';
import { choosePort } from '../../cluster-dir/ports.ts';
import { listPortsOfOtherClusters } from '../../cluster-dir/registry.ts';
import { findBinarySettingsFor } from '../../provision/binaries.ts';
import { describeRemoval } from '../../provision/find-removal.ts';
import { type BeforeOptions, findArchivedCluster, planEarlierMoment } from '../client/earlier-moment.ts';
import { inspectLocalCluster } from '../client/target.ts';
import type { CommandContext } from '../context/command-context.ts';
import { withCommandHintsForCluster } from '../context/hint-terminal.ts';
import type { ServiceOptions } from '../options/service.ts';
import { reportFailure } from '../output/failure.ts';
import { createProgressView } from '../output/progress-view.ts';
import { startDetached } from '../up/detached.ts';
import { removeClusterFiles } from './destroy.ts';

export interface ForkOptions extends ServiceOptions, BeforeOptions {
  readonly at?: string;
  readonly into?: string;
  readonly port?: string;
}

const HOST = '127.0.0.1';
const FIRST_PORT = 6432;

/** Creates an independent cluster with one primary and one replica from this cluster's archive. */
export async function run(context: CommandContext, options: ForkOptions): Promise<ExitCode> {
  const cluster = await findArchivedCluster(context, options, 'fork');
  const { paths } = cluster;
  if (options.before === undefined && options.database !== undefined)
    throw new UnderstudyError('bad-option', { option: '--database', why: 'only narrows --before', command: 'fork' });
  const view = createProgressView(context.terminal);
  const { plan, target, before } = await planEarlierMoment(cluster, options, 'fork', {
    progress: event => (options.json ? undefined : view.show(event)),
    signal: new AbortController().signal,
  }).finally(() => view.end());
  if (before !== null) {
    const { statement, removal } = before;
    const lock = removal.isPrepared ? ' In the fork, it keeps its locks until you run ROLLBACK PREPARED.' : '';
    context.terminal.err(`${describeRemoval(statement, removal)}${lock}\n`);
  }
  const { state, keyFile, origin } = plan;
  const directory = options.into === undefined ? findUnusedForkPath(paths.root) : resolve(context.cwd, options.into);
  if (existsSync(directory) && readdirSync(directory).length > 0)
    throw new UnderstudyError('restore-into-existing', { path: directory });
  const usedPorts = new Set(await listPortsOfOtherClusters(directory));
  if (options.port !== undefined) usedPorts.add(Number(options.port));
  const nextPort = async (): Promise<string> => {
    const chosen = await choosePort(HOST, { port: FIRST_PORT, explicit: false, flag: '--port' }, usedPorts);
    usedPorts.add(chosen);
    return String(chosen);
  };
  const addressArgs = [
    '--host',
    HOST,
    '--port',
    options.port ?? (await nextPort()),
    '--http-host',
    HOST,
    '--http-port',
    await nextPort(),
  ];
  const restoreArgs = [
    '--from',
    state.archive!.to!,
    ...(keyFile === null ? [] : ['--backups-key-file', keyFile]),
    '--at',
    formatRecoveryTarget(target),
    ...(options.backup === undefined ? [] : ['--backup', options.backup]),
    '--fork-of',
    paths.root,
    ...(await buildBinaryArgs(paths, origin.major)),
  ];
  const json = options.json ?? false;
  const args = ['up', '--data', directory, '--replicas', '1', '--backups-to', 'none', ...addressArgs, ...restoreArgs];
  const forkContext = withCommandHintsForCluster(context, directory);
  try {
    const exitCode = await startDetached(directory, forkContext, json, args);
    if (!json) forkContext.terminal.err('Delete it with `understudy destroy --yes`.\n');
    return exitCode;
  } catch (error) {
    const { paths: forkPaths, supervisorPid } = inspectLocalCluster(directory);
    // Delete the incomplete fork, unless its supervisor is running. A running fork may only be slow to become healthy.
    if (supervisorPid === null && existsSync(directory)) await removeClusterFiles(forkPaths);
    return reportFailure(error, forkContext.terminal, json);
  }
}

/** Returns the options of `up` that select the binaries with which the cluster ran the backup's version. */
async function buildBinaryArgs(paths: ClusterPaths, backupMajor: number | null): Promise<readonly string[]> {
  const { provider, postgresMajor: major, binDir } = await findBinarySettingsFor(paths, backupMajor);
  return ['--provider', provider, '--postgres', String(major), ...(binDir === null ? [] : ['--bin-dir', binDir])];
}

function findUnusedForkPath(root: string): string {
  for (let number = 1; ; number += 1) if (!existsSync(`${root}-fork-${number}`)) return `${root}-fork-${number}`;
}
