// `understudy standby demote`: turns a cluster into a standby of another cluster.

import { EXIT_CODES, type ExitCode, UnderstudyError } from '@understudy/core/cluster';
import { loadCommandSettings } from '../../settings/load.ts';
import { type OperationCliOptions, printPlan, requireConfirmation, runOperation } from '../client/run-operation.ts';
import { findRemoteUrl, inspectLocalCluster } from '../client/target.ts';
import type { CommandContext } from '../context/command-context.ts';
import { findClusterDirectory } from '../options/data-dir.ts';

export interface DemoteOptions extends OperationCliOptions {
  readonly standbyOf?: string;
  readonly acceptDataLoss?: boolean;
}

/**
 * Demotes a running cluster through its API. If the cluster is local and stopped, the command edits the cluster's state
 * file instead, so that the cluster starts as a standby without first accepting any writes.
 */
export async function run(context: CommandContext, options: DemoteOptions): Promise<ExitCode> {
  const { standbyOf, acceptDataLoss } = options;
  if (standbyOf === undefined)
    throw new UnderstudyError('bad-usage', {
      why: 'Name the cluster to follow: --standby-of "host=…"',
      help: 'understudy standby demote --help',
    });
  if (findRemoteUrl(context, options) === undefined) {
    const loadedSettings = await loadCommandSettings(context, 'standby demote', options.data);
    const path = await findClusterDirectory(loadedSettings, context.cwd);
    if (inspectLocalCluster(path).supervisorPid === null)
      return await confirmAndDemoteOffline(context, options, path, standbyOf);
  }
  return await runOperation(context, options, {
    command: 'standby demote',
    body: { standbyOf, acceptDataLoss },
    progressText: 'Turning the cluster into a standby',
    confirmationPrompt: `This cluster will no longer take writes. ${formatQuestion(options)}`,
    planQuery: { kind: 'demote', standbyOf, acceptDataLoss: acceptDataLoss?.toString() },
  });
}

const formatQuestion = ({ acceptDataLoss }: DemoteOptions): string =>
  acceptDataLoss ? 'Its writes that the other cluster lacks will be lost. Continue?' : 'Continue?';

async function confirmAndDemoteOffline(
  context: CommandContext,
  options: DemoteOptions,
  path: string,
  standbyOf: string,
): Promise<ExitCode> {
  const { demoteStoppedCluster } = await import('../../operations/demote-offline.ts');
  if (options.dryRun) {
    const steps = [await demoteStoppedCluster(path, standbyOf, options)];
    return printPlan(context, options, { allowed: true, member: null, steps, refusal: null });
  }
  const question = `The cluster in ${path} is not running. It will start as a standby next time. ${formatQuestion(options)}`;
  await requireConfirmation(context, options, '`understudy standby demote`', question);
  const message = await demoteStoppedCluster(path, standbyOf, options);
  context.terminal.out(options.json ? `${JSON.stringify({ message })}\n` : `${message}\n`);
  return EXIT_CODES.ok;
}
