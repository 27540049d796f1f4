// `understudy restore`: point-in-time restore of a local cluster from its archive.

import { existsSync } from 'node:fs';
import { type ExitCode, formatBytes, UnderstudyError } from '@understudy/core/cluster';
import { loadSettings } from '../../settings/load.ts';
import { protectAdoptedServer } from '../../supervisor/adopted-server.ts';
import { bringBackBeforeDrop, parseDropTable } from '../../supervisor/before-drop.ts';
import { tellMoment, tellRecovered } from '../../supervisor/origin.ts';
import type { ClusterPaths } from '../../supervisor/paths.ts';
import type { ProgressEvent } from '../../supervisor/progress.ts';
import {
  type BringBackOptions,
  type BroughtBack,
  bringBack,
  dropBroughtBack,
  lockRestore,
  planNow,
  planSetBack,
  type SetBackPlan,
  swapIn,
  trySwap,
} from '../../supervisor/set-back.ts';
import type { CommandContext, TargetOptions } from '../context.ts';
import { momentOf } from '../moment.ts';
import { tellPlan } from '../operate.ts';
import { progressView } from '../progress-view.ts';
import { whenStartedAgain } from '../started-again.ts';
import { stopForRestore } from '../stop-cluster.ts';
import { findLocalCluster, type LocalCluster, localCluster } from '../target.ts';

export interface RestoreCommandOptions extends TargetOptions {
  readonly to?: string;
  /** The mistaken statement to restore to just before, such as `drop table orders`. */
  readonly before?: string;
  readonly yes?: boolean;
  readonly dryRun?: boolean;
}

/** Stages the earlier data next to the running cluster, shows what would be undone, asks for confirmation, and only then swaps the data in. */
export async function run(context: CommandContext, options: RestoreCommandOptions): Promise<ExitCode> {
  let cluster = await findLocalCluster(context, options, 'restore');
  const { paths } = cluster;
  protectAdoptedServer(paths, 'restore');
  const { to, before } = options;
  if ((to === undefined) === (before === undefined)) throw refusal('--to', 'use either --to or --before');
  if (to !== undefined && options.dryRun) {
    const plan = await planSetBack(paths, momentOf(to, '--to', 'restore'));
    return tellPlan(context, options, { allowed: true, member: null, steps: stepsOf(plan), refusal: null });
  }
  if (!options.yes && !options.dryRun && !options.json && context.confirm === null)
    throw new UnderstudyError('needs-yes', { what: '`understudy restore`', effect: 'undoes what was committed later', path: paths.root });
  if (!existsSync(paths.marker)) throw new UnderstudyError('no-cluster', { path: paths.root });
  const lock = lockRestore(paths);
  const signal = context.takeInterrupts();
  try {
    const found = await find(context, options, { paths, signal });
    if (options.dryRun)
      return tellPlan(context, options, { allowed: true, member: null, steps: [found.why, ...stepsOf(found.plan)], refusal: null });
    await ask(context, options, found);
    signal.throwIfAborted();
    // The cluster may have been stopped or started in the meantime.
    cluster = localCluster(paths.root);
    await changeOver(cluster, found, context, options);
  } catch (error) {
    throw signal.aborted ? new UnderstudyError('interrupted', { what: '`understudy restore`' }, { cause: error }) : error;
  } finally {
    await dropBroughtBack(paths);
    // The supervisor waits for this lock to be released before it restarts the cluster.
    lock.release();
  }
  return await whenStartedAgain(cluster, context, options.json ?? false, signal);
}

async function find(
  context: CommandContext,
  { to, before, json }: RestoreCommandOptions,
  { paths, signal }: { readonly paths: ClusterPaths; readonly signal: AbortSignal },
): Promise<Found> {
  const { settings } = loadSettings({ flags: {}, env: context.env, cwd: context.cwd, command: 'restore', configPath: null });
  const view = progressView(context.terminal);
  const how = { settings, signal, progress: (event: ProgressEvent) => (json ? undefined : view.show(event)) };
  try {
    return to === undefined
      ? await beforeDrop(paths, before!, how)
      : await backTo(await planSetBack(paths, momentOf(to, '--to', 'restore')), how);
  } finally {
    view.end();
  }
}

/** Asks the user to confirm, unless --yes or --json was given. Throws `not-confirmed`. */
async function ask(context: CommandContext, { yes, json }: RestoreCommandOptions, { why, plan, back }: Found): Promise<void> {
  if (!json) context.terminal.err(`${why}\n`);
  if (!yes && !json && !(await context.confirm!(questionOf(plan, back))))
    throw new UnderstudyError('not-confirmed', { what: '`understudy restore`' });
}

/** Stops the cluster and swaps in the staged data. If any step fails, the cluster restarts with its previous data. */
async function changeOver(
  cluster: LocalCluster,
  { plan, back }: Found,
  { terminal }: CommandContext,
  { json }: RestoreCommandOptions,
): Promise<void> {
  const tell = (text: string): void => (json ? undefined : terminal.err(`${text}\n`));
  await trySwap(plan, back);
  await stopForRestore(cluster, tell);
  const kept = await swapIn(plan, back);
  tell(`The cluster is as it was at ${tellMoment(plan.origin.moment)}: ${tellRecovered(back.recovered)}.`);
  tell(`The data from before the restore is in ${kept}. Delete that directory when you no longer need it.`);
}

const refusal = (option: string, why: string): UnderstudyError => new UnderstudyError('bad-option', { option, why, command: 'restore' });

interface Found {
  readonly plan: SetBackPlan;
  readonly back: BroughtBack;
  /** One sentence that describes the recovery target. */
  readonly why: string;
}

async function backTo(plan: SetBackPlan, how: BringBackOptions): Promise<Found> {
  return { plan, back: await bringBack(plan, how), why: `The data of ${tellMoment(plan.origin.moment)} is ready.` };
}

/** Waits until the newest commits are archived, since the mistake may have just happened, and stages the data from before the drop. A stopped cluster has nothing more to archive. */
async function beforeDrop(paths: ClusterPaths, statement: string, how: BringBackOptions): Promise<Found> {
  const table = parseDropTable(statement);
  if (table === null)
    throw refusal('--before', 'only works with `drop table NAME`; use `understudy fork --at TIME` to look at any other moment');
  const now = await planNow(paths);
  const { plan, back, removal } = await bringBackBeforeDrop(now, table, how);
  const when = new Date(removal.atMs).toISOString().replace('T', ' ').replace('Z', ' UTC');
  return {
    plan,
    back,
    why: `Transaction ${removal.transaction} dropped ${table.name} at ${when}. The data of the moment before it is ready.`,
  };
}

function stepsOf({ origin, paths }: SetBackPlan): readonly string[] {
  const { backup, segments } = origin.plan;
  return [
    `The base backup of ${new Date(backup.endedAtMs).toISOString()} and up to ${segments.length} later WAL files are restored in ${paths.root}. The cluster keeps running.`,
    'The command tells you what would be undone, and asks.',
    `The cluster stops, and starts again as it was at ${tellMoment(origin.moment)}. Its replicas are copied again.`,
    `The data from before the restore is kept in ${paths.root}/kept.`,
  ];
}

function questionOf({ origin, paths }: SetBackPlan, { recovered, undoneBytes }: BroughtBack): string {
  const { stoppedBefore } = recovered;
  const first = stoppedBefore === null ? '' : `, starting with transaction ${stoppedBefore.transaction} of ${stoppedBefore.committed}`;
  return [
    `The cluster in ${paths.root} will go back to ${tellMoment(origin.moment)}.`,
    `Everything committed after that will be undone${first}: ${formatBytes(undoneBytes)} of changes so far.`,
    'The cluster stops for a moment, and its current data is kept. Continue?',
  ].join('\n');
}
