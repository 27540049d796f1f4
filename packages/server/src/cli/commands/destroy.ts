// `understudy destroy`: stops a local cluster and deletes its files.

import { join } from 'node:path';
import { EXIT_CODES, type ExitCode, UnderstudyError } from '@understudy/core/cluster';
import { errnoOf, removeGitIgnoreFile } from '@understudy/os';
import { existsSync, readdirSync, rmdirSync, rmSync } from '@understudy/os/fs';
import { removeMemberDirectory } from '@understudy/postgres/instance';
import { inspectClusterDirectory } from '../../cluster-dir/directory.ts';
import type { ClusterPaths } from '../../cluster-dir/paths.ts';
import { planSlotRemoval } from '../../provision/standby-slot.ts';
import { type OperationCliOptions, printPlan } from '../client/run-operation.ts';
import { planClusterStop, stopCluster } from '../client/stop-cluster.ts';
import { findLocalCluster } from '../client/target.ts';
import type { CommandContext } from '../context/command-context.ts';

export async function run(context: CommandContext, options: OperationCliOptions): Promise<ExitCode> {
  const cluster = await findLocalCluster(context, options, 'destroy');
  const { paths } = cluster;
  if (!existsSync(paths.root)) throw new UnderstudyError('no-cluster', { path: paths.root });
  // Never delete a directory that lacks Understudy's marker file.
  if ((await inspectClusterDirectory(paths)).kind === 'new')
    throw new UnderstudyError('no-cluster', { path: paths.root });
  const slotRemoval = await planSlotRemoval(paths);
  if (options.dryRun) {
    const { steps } = await planClusterStop(cluster);
    const deletionStep = `The data of all members, the secrets, the logs and the events in ${paths.root} are permanently deleted. Backups in other places stay.`;
    const stopSteps = cluster.supervisorPid === null ? steps : steps.slice(0, -1);
    return printPlan(context, options, {
      allowed: true,
      member: null,
      steps: [...stopSteps, ...(slotRemoval ? [slotRemoval.step] : []), deletionStep],
      refusal: null,
    });
  }
  const confirmed =
    options.yes || options.json || context.confirm === null
      ? null
      : await context.confirm(`All data in ${paths.root} will be permanently deleted. Continue?`);
  if (confirmed === false) throw new UnderstudyError('not-confirmed', { what: '`understudy destroy`' });
  if (!options.yes && !confirmed)
    throw new UnderstudyError('needs-yes', {
      what: '`understudy destroy`',
      effect: 'deletes all data',
      path: paths.root,
    });
  const print = (text: string): void => (options.json ? undefined : context.terminal.err(`${text}\n`));
  const stopped = await stopCluster(cluster, print);
  const slotWarnings = (await slotRemoval?.run()) ?? [];
  for (const warning of slotWarnings) print(warning);
  const warnings = [...(stopped.warnings ?? []), ...slotWarnings];
  await removeMemberDirectory(paths.extraction);
  const remainingFiles = await removeClusterFiles(paths);
  const message =
    remainingFiles.length === 0
      ? `${paths.root} was deleted.`
      : `The cluster was deleted. ${paths.root} stays, because it contains other files: ${remainingFiles.join(', ')}.`;
  context.terminal.out(
    options.json ? `${JSON.stringify({ message, left: remainingFiles, warnings })}\n` : `${message}\n`,
  );
  return EXIT_CODES.ok;
}

/** Maximum number of remaining files (those that Understudy did not create) that the output lists. */
const MAX_LISTED_FILES = 5;
/** Ends the name of a file's earlier version, or of one that was being written. */
const VERSION_SUFFIX = /(\.(previous|1|new|[0-9a-f]{8}\.tmp))+$/;

/** Removes an empty directory. A mount point (EBUSY) is left in place. */
function removeEmptyDirectory(path: string): void {
  try {
    rmdirSync(path);
  } catch (error) {
    if (errnoOf(error) !== 'EBUSY') throw error;
  }
}

/**
 * Removes the cluster's files. Returns the paths of up to `MAX_LISTED_FILES` unrelated files that remain in the
 * directory. The marker file, which identifies a cluster directory, is removed last, so that an interrupted `destroy`
 * can be run again.
 */
export async function removeClusterFiles(paths: ClusterPaths): Promise<readonly string[]> {
  const ownPaths = new Set(Object.values(paths));
  for (const entry of readdirSync(paths.root, { withFileTypes: true })) {
    const path = join(paths.root, entry.name);
    if (path !== paths.marker && ownPaths.has(entry.isFile() ? path.replace(VERSION_SUFFIX, '') : path))
      rmSync(path, { recursive: true, force: true });
  }
  rmSync(paths.marker, { force: true });
  await removeGitIgnoreFile(paths.root);
  const remainingFiles = readdirSync(paths.root);
  if (remainingFiles.length === 0) removeEmptyDirectory(paths.root);
  return remainingFiles.slice(0, MAX_LISTED_FILES).map(name => join(paths.root, name));
}
