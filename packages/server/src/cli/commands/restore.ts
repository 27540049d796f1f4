// `understudy restore`: point-in-time restore of a local cluster from its archive.

import { existsSync } from 'node:fs';
import { type ExitCode, formatBytes, UnderstudyError } from '@understudy/core/cluster';
import { protectAdoptedServer } from '../../cluster-dir/adopted-server.ts';
import type { ClusterPaths } from '../../cluster-dir/paths.ts';
import type { ProgressEvent } from '../../cluster-dir/progress.ts';
import { describeRecoveredData, describeRecoveryTarget } from '../../provision/origin.ts';
import {
  lockRestore,
  planRestore,
  planRestoreToLatest,
  preflightSwap,
  type RestorePlan,
  removeStagedRestore,
  type StagedRestore,
  type StageRestoreOptions,
  stageRestore,
  swapInRestore,
} from '../../provision/restore.ts';
import { parseDropTable, stageRestoreBeforeDrop } from '../../provision/restore-before-drop.ts';
import { loadSettings } from '../../settings/load.ts';
import { printPlan } from '../client/run-operation.ts';
import { stopForRestore } from '../client/stop-cluster.ts';
import { findLocalCluster, inspectLocalCluster, type LocalCluster } from '../client/target.ts';
import { waitForRestart } from '../client/wait-for-restart.ts';
import type { CommandContext, TargetOptions } from '../context/command-context.ts';
import { parseTargetOption } from '../options/recovery-target.ts';
import { createProgressView } from '../output/progress-view.ts';

export interface RestoreCommandOptions extends TargetOptions {
  readonly to?: string;
  /** Restore to just before this statement ran. Only `drop table NAME` is supported. */
  readonly before?: string;
  readonly yes?: boolean;
  readonly dryRun?: boolean;
}

/** Restores the earlier data into a staging directory while the cluster keeps running, shows what would be undone, asks for confirmation, and only then swaps the data in. */
export async function run(context: CommandContext, options: RestoreCommandOptions): Promise<ExitCode> {
  let cluster = await findLocalCluster(context, options, 'restore');
  const { paths } = cluster;
  protectAdoptedServer(paths, 'restore');
  const { to, before } = options;
  if ((to === undefined) === (before === undefined)) throw badOption('--to', 'use either --to or --before');
  if (to !== undefined && options.dryRun) {
    const plan = await planRestore(paths, parseTargetOption(to, '--to', 'restore'));
    return printPlan(context, options, { allowed: true, member: null, steps: describeSteps(plan), refusal: null });
  }
  if (!options.yes && !options.dryRun && !options.json && context.confirm === null)
    throw new UnderstudyError('needs-yes', {
      what: '`understudy restore`',
      effect: 'undoes what was committed later',
      path: paths.root,
    });
  if (!existsSync(paths.marker)) throw new UnderstudyError('no-cluster', { path: paths.root });
  const lock = lockRestore(paths);
  const signal = context.trapInterrupts();
  try {
    const result = await stage(context, options, { paths, signal });
    if (options.dryRun)
      return printPlan(context, options, {
        allowed: true,
        member: null,
        steps: [result.description, ...describeSteps(result.plan)],
        refusal: null,
      });
    await confirmRestore(context, options, result);
    signal.throwIfAborted();
    // The cluster may have been stopped or started in the meantime.
    cluster = inspectLocalCluster(paths.root);
    await swapData(cluster, result, context, options);
  } catch (error) {
    throw signal.aborted
      ? new UnderstudyError('interrupted', { what: '`understudy restore`' }, { cause: error })
      : error;
  } finally {
    await removeStagedRestore(paths);
    // The supervisor waits for this lock to be released before it restarts the cluster.
    lock.release();
  }
  return await waitForRestart(cluster, context, options.json ?? false, signal);
}

async function stage(
  context: CommandContext,
  { to, before, json }: RestoreCommandOptions,
  { paths, signal }: { readonly paths: ClusterPaths; readonly signal: AbortSignal },
): Promise<Staged> {
  const { settings } = loadSettings({
    flags: {},
    env: context.env,
    cwd: context.cwd,
    command: 'restore',
    configPath: null,
  });
  const view = createProgressView(context.terminal);
  const stageOptions = { settings, signal, progress: (event: ProgressEvent) => (json ? undefined : view.show(event)) };
  try {
    return to === undefined
      ? await stageBeforeStatement(paths, before!, stageOptions)
      : await stageToTarget(await planRestore(paths, parseTargetOption(to, '--to', 'restore')), stageOptions);
  } finally {
    view.end();
  }
}

/** Asks the user to confirm, unless --yes or --json was given. Throws `not-confirmed`. */
async function confirmRestore(
  context: CommandContext,
  { yes, json }: RestoreCommandOptions,
  { description, plan, staged }: Staged,
): Promise<void> {
  if (!json) context.terminal.err(`${description}\n`);
  if (!yes && !json && !(await context.confirm!(formatConfirmation(plan, staged))))
    throw new UnderstudyError('not-confirmed', { what: '`understudy restore`' });
}

/** Stops the cluster and swaps in the staged data. If any step fails, the cluster restarts with its previous data. */
async function swapData(
  cluster: LocalCluster,
  { plan, staged }: Staged,
  { terminal }: CommandContext,
  { json }: RestoreCommandOptions,
): Promise<void> {
  const print = (text: string): void => (json ? undefined : terminal.err(`${text}\n`));
  await preflightSwap(plan, staged);
  await stopForRestore(cluster, print);
  const kept = await swapInRestore(plan, staged);
  print(
    `The cluster is as it was at ${describeRecoveryTarget(plan.origin.target)}: ${describeRecoveredData(staged.recovered)}.`,
  );
  print(`The data from before the restore is in ${kept}. Delete that directory when you no longer need it.`);
}

const badOption = (option: string, why: string): UnderstudyError =>
  new UnderstudyError('bad-option', { option, why, command: 'restore' });

interface Staged {
  readonly plan: RestorePlan;
  readonly staged: StagedRestore;
  /** One sentence that describes the recovery target. */
  readonly description: string;
}

async function stageToTarget(plan: RestorePlan, stageOptions: StageRestoreOptions): Promise<Staged> {
  return {
    plan,
    staged: await stageRestore(plan, stageOptions),
    description: `The data of ${describeRecoveryTarget(plan.origin.target)} is ready.`,
  };
}

/** Stages the data from just before a table was dropped. The drop may have just happened, so a running cluster is first given time to archive its newest commits. */
async function stageBeforeStatement(
  paths: ClusterPaths,
  statement: string,
  stageOptions: StageRestoreOptions,
): Promise<Staged> {
  const table = parseDropTable(statement);
  if (table === null)
    throw badOption(
      '--before',
      'only works with `drop table NAME`; use `understudy fork --at TIME` to look at any other moment',
    );
  const now = await planRestoreToLatest(paths);
  const { plan, staged, removal } = await stageRestoreBeforeDrop(now, table, stageOptions);
  const when = new Date(removal.atMs).toISOString().replace('T', ' ').replace('Z', ' UTC');
  return {
    plan,
    staged,
    description: `Transaction ${removal.transaction} dropped ${table.name} at ${when}. The data of the moment before it is ready.`,
  };
}

function describeSteps({ origin, paths }: RestorePlan): readonly string[] {
  const { backup, segments } = origin.plan;
  return [
    `The base backup of ${new Date(backup.endedAtMs).toISOString()} and up to ${segments.length} later WAL files are restored in ${paths.root}. The cluster keeps running.`,
    'The command tells you what would be undone, and asks.',
    `The cluster stops, and starts again as it was at ${describeRecoveryTarget(origin.target)}. Its replicas are copied again.`,
    `The data from before the restore is kept in ${paths.root}/kept.`,
  ];
}

function formatConfirmation({ origin, paths }: RestorePlan, { recovered, undoneBytes }: StagedRestore): string {
  const { stoppedBefore } = recovered;
  const first =
    stoppedBefore === null
      ? ''
      : `, starting with transaction ${stoppedBefore.transaction} of ${stoppedBefore.committed}`;
  return [
    `The cluster in ${paths.root} will go back to ${describeRecoveryTarget(origin.target)}.`,
    `Everything committed after that will be undone${first}: ${formatBytes(undoneBytes)} of changes so far.`,
    'The cluster stops for a moment, and its current data is kept. Continue?',
  ].join('\n');
}
