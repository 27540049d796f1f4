// `understudy fork`: restores a local cluster's archive to a chosen point in time, and starts the result as a separate
// cluster.

import { join, resolve } from 'node:path';
import { formatRecoveryTarget } from '@understudy/core/archive';
import { type ExitCode, UnderstudyError } from '@understudy/core/cluster';
import { existsSync, readdirSync } from '@understudy/os/fs';
import { inspectClusterDirectory } from '../../cluster-dir/directory.ts';
import type { ClusterPaths } from '../../cluster-dir/paths.ts';
import { choosePort } from '../../cluster-dir/ports.ts';
import { listPortsOfOtherClusters } from '../../cluster-dir/registry.ts';
import { planRestore, planRestoreToLatest } from '../../provision/restore.ts';
import { findLocalCluster, inspectLocalCluster } from '../client/target.ts';
import type { CommandContext } from '../context/command-context.ts';
import { withCommandHintsForCluster } from '../context/hint-terminal.ts';
import { findNamedKeyFile } from '../options/key-file.ts';
import { parseRecoveryTargetOption } from '../options/recovery-target.ts';
import { loadServiceConfig, type ServiceOptions } from '../options/service.ts';
import { reportFailure } from '../output/failure.ts';
import { startDetached } from '../up/detached.ts';
import { removeClusterFiles } from './destroy.ts';

export interface ForkOptions extends ServiceOptions {
  readonly at: string;
  readonly backup?: string;
  readonly into?: string;
}

const HOST = '127.0.0.1';
const FIRST_PORT = 6432;

/** Creates an independent cluster with one primary and one replica from this cluster's archive. */
export async function run(context: CommandContext, options: ForkOptions): Promise<ExitCode> {
  const member = options.config === undefined ? null : (await loadServiceConfig(context, options, 'fork')).settings;
  const { paths } = member ? inspectLocalCluster(member.data) : await findLocalCluster(context, options, 'fork');
  const namedKeyFile = member ? member.backups.keyFile : await findNamedKeyFile(context, 'fork');
  const target = parseRecoveryTargetOption(options.at, '--at', 'fork');
  const { state, keyFile, origin } =
    target.kind === 'newest'
      ? await planRestoreToLatest(paths, namedKeyFile, options.backup)
      : await planRestore(paths, namedKeyFile, target, options.backup);
  const directory = options.into === undefined ? findUnusedForkPath(paths.root) : resolve(context.cwd, options.into);
  if (existsSync(directory) && readdirSync(directory).length > 0)
    throw new UnderstudyError('restore-into-existing', { path: directory });
  const usedPorts = new Set(await listPortsOfOtherClusters(directory));
  const nextPort = async (): Promise<string> => {
    const chosen = await choosePort(HOST, { port: FIRST_PORT, explicit: false, flag: '--port' }, usedPorts);
    usedPorts.add(chosen);
    return String(chosen);
  };
  const addressArgs = [
    '--host',
    HOST,
    '--port',
    await nextPort(),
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
  const content = await inspectClusterDirectory(paths);
  if (content.kind === 'new') throw new UnderstudyError('no-cluster', { path: paths.root });
  const { marker } = content;
  const former = (marker.formerBinaries ?? []).filter(
    each => !each.binDir || existsSync(join(each.binDir, 'postgres')),
  );
  const recorded = [marker, ...former].find(each => each.major === (backupMajor ?? marker.major));
  if (!recorded) return ['--provider', 'auto', '--postgres', String(backupMajor)];
  const { provider, major, binDir } = recorded;
  return ['--provider', provider, '--postgres', String(major), ...(binDir === undefined ? [] : ['--bin-dir', binDir])];
}

function findUnusedForkPath(root: string): string {
  for (let number = 1; ; number += 1) if (!existsSync(`${root}-fork-${number}`)) return `${root}-fork-${number}`;
}
