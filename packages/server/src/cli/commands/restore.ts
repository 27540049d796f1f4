// `understudy restore`: point-in-time restore of a local cluster from its archive.

import { type ExitCode, formatBytes, UnderstudyError } from '@understudy/core/cluster';
import { existsSync } from '@understudy/os/fs';
import { describeDirectoriesOnOtherDisks } from '../../cluster-dir/other-disks.ts';
import type { ClusterPaths } from '../../cluster-dir/paths.ts';
import type { ProgressEvent } from '../../cluster-dir/progress.ts';
import { describeRemoval } from '../../provision/find-removal.ts';
import {
  describeRecoveredData,
  describeRecoveryTarget,
  describeTransaction,
  listRestoreWarnings,
} from '../../provision/origin.ts';
import {
  acquireRestoreLock,
  checkCanSwapInRestoredData,
  isMemberOfMultiMachineCluster,
  planRestore,
  type RestorePlan,
  removeStagedRestore,
  type StagedRestore,
  type StageRestoreOptions,
  stageRestore,
  swapInRestoredData,
} from '../../provision/restore.ts';
import { stageRestoreBeforeRemoval } from '../../provision/restore-before-drop.ts';
import { commitMemberRestore, requireMemberCanRestore } from '../../provision/restore-member.ts';
import { loadCommandSettings } from '../../settings/load.ts';
import type { ServiceSettings } from '../../settings/service.ts';
import {
  type ArchivedCluster,
  type BeforeOptions,
  parseBeforeOption,
  planRestoreBefore,
} from '../client/earlier-moment.ts';
import { printPlan } from '../client/run-operation.ts';
import { stopClusterForRestore } from '../client/stop-cluster.ts';
import { findLocalCluster, inspectLocalCluster, type LocalCluster } from '../client/target.ts';
import { waitForRestartAndPrintConnectionInfo, waitForRestoredPrimary } from '../client/wait-for-restart.ts';
import type { CommandContext } from '../context/command-context.ts';
import { findNamedKeyFile } from '../options/key-file.ts';
import { parseRecoveryTargetOption } from '../options/recovery-target.ts';
import { loadServiceConfig, type ServiceOptions } from '../options/service.ts';
import { createProgressView } from '../output/progress-view.ts';

export interface RestoreCommandOptions extends ServiceOptions, BeforeOptions {
  readonly to?: string;
  readonly yes?: boolean;
  readonly dryRun?: boolean;
}

/**
 * First restores the data into a staging directory, while the cluster keeps running. Then shows which changes would be
 * undone and asks for confirmation. Only after that is the cluster's data replaced with the staged data.
 */
export async function run(context: CommandContext, options: RestoreCommandOptions): Promise<ExitCode> {
  const member = options.config === undefined ? null : await loadServiceConfig(context, options, 'restore');
  let cluster = member
    ? inspectLocalCluster(member.settings.data)
    : await findLocalCluster(context, options, 'restore');
  const { paths } = cluster;
  if (member === null && isMemberOfMultiMachineCluster(paths))
    throw badOption('--config', "is missing: on several machines, name the member's configuration file");
  const { to, before } = options;
  if ((to === undefined) === (before === undefined)) throw badOption('--to', 'use either --to or --before');
  if (parseBeforeOption(options, 'restore') === null && options.database !== undefined)
    throw badOption('--database', 'only narrows --before; `understudy backup extract` brings back one database');
  if (member && !isMemberOfMultiMachineCluster(paths)) throw new UnderstudyError('no-cluster', { path: paths.root });
  if (member) await requireMemberCanRestore(member);
  for (const warning of await describeDirectoriesOnOtherDisks(paths)) context.terminal.err(`${warning}\n`);
  const needsYes = !options.yes && !options.dryRun && !options.json && context.confirm === null;
  // A request for --yes would suggest that the restore is possible, so the target is checked first.
  if (to !== undefined && (options.dryRun || needsYes)) {
    const keyFile = member ? member.settings.backups.keyFile : await findNamedKeyFile(context, 'restore');
    const plan = await planRestore(paths, keyFile, parseRecoveryTargetOption(to, '--to', 'restore'), options.backup);
    const steps = describeRestoreSteps(plan);
    if (options.dryRun) return printPlan(context, options, { allowed: true, member: null, steps, refusal: null });
  }
  if (needsYes)
    throw new UnderstudyError('needs-yes', {
      what: '`understudy restore`',
      effect: 'undoes what was committed later',
      path: paths.root,
    });
  if (!existsSync(paths.marker)) throw new UnderstudyError('no-cluster', { path: paths.root });
  const lock = await acquireRestoreLock(paths);
  const signal = context.trapInterrupts();
  let restoredTerm: number | null = null;
  try {
    const prepared = await prepareRestore(context, options, { paths, signal, member });
    if (options.dryRun)
      return printPlan(context, options, {
        allowed: true,
        member: null,
        steps: [prepared.description, ...describeRestoreSteps(prepared.plan)],
        refusal: null,
      });
    await confirmRestore(context, options, prepared);
    signal.throwIfAborted();
    // Inspect the cluster again, because it may have been stopped or started while the data was being staged.
    cluster = inspectLocalCluster(paths.root);
    const print = (text: string): void => (options.json ? undefined : context.terminal.err(`${text}\n`));
    const { plan, staged } = prepared;
    const { term, previousDataDirectory } = member
      ? await commitMemberRestore(member, plan, staged)
      : { term: null, previousDataDirectory: await stopClusterAndSwapData(cluster, prepared, print) };
    restoredTerm = term;
    print(
      `The cluster is as it was at ${describeRecoveryTarget(plan.origin.target)}: ${describeRecoveredData(staged.recovered)}.`,
    );
    print(
      `The data from before the restore is in ${previousDataDirectory}. Delete that directory when you no longer need it.`,
    );
  } catch (error) {
    const isUndecided = error instanceof UnderstudyError && error.code === 'restore-undecided';
    throw signal.aborted && !isUndecided
      ? new UnderstudyError('interrupted', { what: '`understudy restore`' }, { cause: error })
      : error;
  } finally {
    await removeStagedRestore(paths);
    // The supervisor waits for this lock to be released before it restarts the cluster.
    await lock.release();
  }
  if (restoredTerm !== null)
    return await waitForRestoredPrimary(paths, restoredTerm, context, options.json ?? false, signal);
  return await waitForRestartAndPrintConnectionInfo(cluster, context, options.json ?? false, signal);
}

async function prepareRestore(
  context: CommandContext,
  options: RestoreCommandOptions,
  { paths, signal, member }: { paths: ClusterPaths; signal: AbortSignal; member: ServiceSettings | null },
): Promise<PreparedRestore> {
  const { to, backup, json } = options;
  const { settings } = member ?? (await loadCommandSettings(context, 'restore'));
  const view = createProgressView(context.terminal);
  const stageOptions = {
    settings,
    secretsPath: member?.secretsPath ?? paths.secrets,
    signal,
    progress: (event: ProgressEvent) => (json ? undefined : view.show(event)),
  };
  try {
    return to === undefined
      ? await prepareRestoreBefore({ paths, member, keyFile: settings.backups.keyFile }, options, stageOptions)
      : await prepareRestoreToTarget(
          await planRestore(paths, settings.backups.keyFile, parseRecoveryTargetOption(to, '--to', 'restore'), backup),
          stageOptions,
        );
  } finally {
    view.end();
  }
}

/** Asks the user to confirm, unless --yes or --json was given. Throws `not-confirmed`. */
async function confirmRestore(
  context: CommandContext,
  { yes, json }: RestoreCommandOptions,
  { description, plan, staged }: PreparedRestore,
): Promise<void> {
  if (!json) context.terminal.err(`${description}\n`);
  for (const warning of listRestoreWarnings(staged.recovered)) context.terminal.err(`${warning}.\n`);
  if (!yes && !json && !(await context.confirm!(formatConfirmation(plan, staged))))
    throw new UnderstudyError('not-confirmed', { what: '`understudy restore`' });
}

/** Stops the cluster and swaps in the staged data. If any step fails, the cluster restarts with its previous data. */
async function stopClusterAndSwapData(
  cluster: LocalCluster,
  { plan, staged }: PreparedRestore,
  print: (text: string) => void,
): Promise<string> {
  await checkCanSwapInRestoredData(plan, staged);
  await stopClusterForRestore(cluster, print);
  return await swapInRestoredData(plan, staged);
}

const badOption = (option: string, why: string): UnderstudyError =>
  new UnderstudyError('bad-option', { option, why, command: 'restore' });

interface PreparedRestore {
  readonly plan: RestorePlan;
  readonly staged: StagedRestore;
  /** One sentence that describes the recovery target. */
  readonly description: string;
}

async function prepareRestoreToTarget(plan: RestorePlan, stageOptions: StageRestoreOptions): Promise<PreparedRestore> {
  return {
    plan,
    staged: await stageRestore(plan, stageOptions),
    description: `The data of ${describeRecoveryTarget(plan.origin.target)} is ready.`,
  };
}

async function prepareRestoreBefore(
  cluster: ArchivedCluster,
  options: BeforeOptions,
  stageOptions: StageRestoreOptions,
): Promise<PreparedRestore> {
  const statement = parseBeforeOption(options, 'restore')!;
  const { plan, removal } = await planRestoreBefore(cluster, options, {
    ...stageOptions,
    statement,
    momentOption: '--to',
  });
  const { staged, database } = await stageRestoreBeforeRemoval(plan, statement, removal, stageOptions);
  const change = describeRemoval(statement, { ...removal, database });
  return { plan, staged, description: `${change} The data of the moment before it is ready, for all databases.` };
}

function describeRestoreSteps({ origin, paths }: RestorePlan): readonly string[] {
  const { backup, segments } = origin.plan;
  return [
    `The base backup of ${new Date(backup.endedAtMs).toISOString()} and up to ${segments.length} later WAL files are restored in ${paths.root}. The cluster keeps running.`,
    'The command tells you what would be undone, and asks.',
    `The cluster stops, and starts again as it was at ${describeRecoveryTarget(origin.target)}. Its replicas are copied again.`,
    `The data from before the restore is kept in ${isMemberOfMultiMachineCluster(paths) ? paths.members : paths.preRestore}.`,
  ];
}

function formatConfirmation({ origin, paths }: RestorePlan, { recovered, discardedWalBytes }: StagedRestore): string {
  const { stoppedBefore } = recovered;
  const firstUndoneNote = stoppedBefore === null ? '' : `, starting with ${describeTransaction(stoppedBefore)}`;
  return [
    `The cluster in ${paths.root} will go back to ${describeRecoveryTarget(origin.target)}.`,
    `Everything committed after that will be undone${firstUndoneNote}: ${formatBytes(discardedWalBytes)} of changes so far.`,
    'The cluster stops for a moment, and its current data is kept. Continue?',
  ].join('\n');
}
