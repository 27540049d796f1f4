// `understudy cluster finish-import`: performs the cutover of an import that was started with `up --from … --follow`.
// The new cluster stops replicating from the server that it is importing (the source server) and starts accepting
// writes.

import { type ExitCode, UnderstudyError } from '@understudy/core/cluster';
import { pollUntil } from '@understudy/os';
import { existsSync } from '@understudy/os/fs';
import { toErrorResponse } from '../../../api/errors.ts';
import { readImportCutoverFile, requestImportCutover } from '../../../cluster-dir/import-cutover-file.ts';
import { fetchConnectionInstructions, printConnectionInstructions } from '../../client/connection-info.ts';
import { printPlan } from '../../client/run-operation.ts';
import { createLocalClient, findLocalCluster, inspectLocalCluster } from '../../client/target.ts';
import type { CommandContext, CommonCliOptions } from '../../context/command-context.ts';
import { exitCodeForHealth } from '../../output/status-view.ts';

export interface ImportCutoverOptions extends CommonCliOptions {
  readonly dryRun?: boolean;
  readonly acceptDataLoss?: boolean;
}

/**
 * How long to wait for a healthy cluster. The time must suffice for the source's last writes to arrive and for the
 * replicas to clone all the data.
 */
const HEALTHY_TIMEOUT_MS = 3_600_000;
const POLL_MS = 100;

/**
 * Requests the cutover, then waits until the cluster is healthy. Throws `not-following`, `cutover-refused`,
 * `supervisor-failed` or `timed-out`.
 */
export async function run(context: CommandContext, options: ImportCutoverOptions): Promise<ExitCode> {
  const { paths, supervisorPid } = await findLocalCluster(context, options, 'cluster finish-import');
  if (supervisorPid === null || !existsSync(paths.importCutoverFile))
    throw new UnderstudyError('not-following', { path: paths.root });
  const sourceServer = readImportCutoverFile(paths).server;
  const steps = [
    `The cluster waits until it has everything that was written to ${sourceServer} by now.`,
    'It stops following, and starts.',
  ];
  const request = options.acceptDataLoss ? 'force-switch' : 'switch';
  const inspectRunningCluster = (): ReturnType<typeof inspectLocalCluster> => {
    const cluster = inspectLocalCluster(paths.root);
    if (cluster.supervisorPid !== supervisorPid)
      throw new UnderstudyError('supervisor-failed', { why: 'it ended before the cluster was ready', log: paths.log });
    return cluster;
  };
  if (options.dryRun) {
    requestImportCutover(paths, request, true);
    const readAnswer = async (): Promise<ReturnType<typeof readImportCutoverFile> | null> => {
      inspectRunningCluster();
      return existsSync(paths.importCutoverFile) ? readImportCutoverFile(paths) : null;
    };
    const details = await pollUntil(readAnswer, { timeoutMs: HEALTHY_TIMEOUT_MS, intervalMs: POLL_MS });
    if (details === null) throw new UnderstudyError('timed-out', { what: 'The dry run', limitMs: HEALTHY_TIMEOUT_MS });
    const refusal = details.why === '' ? null : toErrorResponse(new UnderstudyError('cutover-refused', details)).error;
    return printPlan(context, options, { allowed: refusal === null, member: null, steps, refusal });
  }
  if (!options.json) context.terminal.err(`Taking over from ${sourceServer}…\n`);
  requestImportCutover(paths, request);
  const connectionInfo = await pollUntil(
    async () => {
      const cluster = inspectRunningCluster();
      if (existsSync(paths.importCutoverFile))
        throw new UnderstudyError('cutover-refused', readImportCutoverFile(paths));
      if (cluster.runtime === null) return null;
      const info = await fetchConnectionInstructions(createLocalClient(cluster), cluster.runtime.token, 'detached');
      return info.status.ready ? info : null;
    },
    { timeoutMs: HEALTHY_TIMEOUT_MS, intervalMs: POLL_MS },
  );
  if (connectionInfo === null)
    throw new UnderstudyError('timed-out', { what: 'A healthy cluster', limitMs: HEALTHY_TIMEOUT_MS });
  printConnectionInstructions(connectionInfo, context, options.json ?? false);
  return exitCodeForHealth(connectionInfo.status.verdict);
}
