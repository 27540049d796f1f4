// `understudy cluster finish-import`: performs the cutover of an import that was started with `--from … --follow`.
// The new cluster stops replicating from the server that it is importing (the source server) and starts accepting
// writes.

import { type ExitCode, UnderstudyError } from '@understudy/core/cluster';
import { monotonicMs, pollUntil, sleep } from '@understudy/os';
import { existsSync } from '@understudy/os/fs';
import { toErrorResponse } from '../../../api/errors.ts';
import { readImportCutoverFile, requestImportCutover } from '../../../cluster-dir/import-cutover-file.ts';
import { readImportStatus, summarizeImport } from '../../../cluster-dir/import-status.ts';
import { createClusterStalledError, STALL_TIMEOUT_MS, StallTimeout } from '../../../supervisor/stall-timeout.ts';
import type { ApiClient } from '../../client/api-client.ts';
import { fetchConnectionInstructions, printConnectionInstructions } from '../../client/connection-info.ts';
import { printPlan } from '../../client/run-operation.ts';
import {
  createLocalClient,
  findLocalCluster,
  findUnfinishedImport,
  inspectLocalCluster,
  type LocalCluster,
} from '../../client/target.ts';
import { createWaitReporter } from '../../client/wait-report.ts';
import type { CommandContext, CommonCliOptions } from '../../context/command-context.ts';
import { readAccessRulesOption } from '../../options/import-options.ts';
import { exitCodeForHealth } from '../../output/status-view.ts';

export interface ImportCutoverOptions extends CommonCliOptions {
  readonly dryRun?: boolean;
  readonly acceptDataLoss?: boolean;
  readonly yes?: boolean;
  readonly ignore?: readonly string[];
  readonly accessRules?: string;
}

const POLL_MS = 100;
/** Requests to the API compete with the copies for the replicas. */
const STATUS_POLL_MS = 250;

/**
 * Requests the cutover, then waits until the cluster is healthy. Throws `not-following`, `cutover-refused`,
 * `not-confirmed`, `supervisor-failed` or `not-healthy-yet`.
 */
export async function run(context: CommandContext, options: ImportCutoverOptions): Promise<ExitCode> {
  const accessRules = await readAccessRulesOption(options.accessRules, context.cwd, 'cluster finish-import');
  const cluster = await waitForRestartedImport(await findLocalCluster(context, options, 'cluster finish-import'));
  const { paths } = cluster;
  const status = readImportStatus(paths);
  const isRunning = cluster.supervisorPid !== null && status?.phase !== 'interrupted';
  // The command that requested this cutover may have ended before it could show the result.
  if (!options.dryRun && isRunning && status?.hasSwitched) {
    context.terminal.err('An earlier command has begun the cutover. These are the notes of the import:\n');
    const started = await waitForAnswer(cluster, false).finally(() => {
      for (const { message } of readImportStatus(paths)?.notes ?? []) context.terminal.err(`${message}.\n`);
    });
    return await reportCluster(started, context, options);
  }
  if (findUnfinishedImport(cluster)?.phase !== 'following' || !existsSync(paths.importCutoverFile))
    throw explainMissingCopy(cluster);
  const { server } = readImportCutoverFile(paths);
  if (!options.json && !options.dryRun)
    context.terminal.err(`Taking over from ${server}… Ctrl-C does not stop that.\n`);
  const requestedAtMs = Date.now();
  const command = options.acceptDataLoss ? 'force-switch' : options.yes ? 'confirmed-switch' : 'switch';
  requestImportCutover(paths, {
    command,
    isDryRun: options.dryRun === true,
    ignored: options.ignore ?? [],
    accessRules,
  });
  const started = await waitForAnswer(cluster, true).finally(() => {
    for (const { atMs, message } of readImportStatus(paths)?.notes ?? [])
      if (atMs >= requestedAtMs) context.terminal.err(`${message}.\n`);
  });
  if (started.runtime === null) {
    const { why, needsConfirmation } = readImportCutoverFile(paths);
    if (needsConfirmation && context.confirm !== null && !options.dryRun && !options.json) {
      if (await context.confirm(`${server} ${why}. Has it stayed stopped since then?`))
        return await run(context, { ...options, yes: true });
      throw new UnderstudyError('not-confirmed', { what: '`understudy cluster finish-import`' });
    }
    const remedy = needsConfirmation ? ': add --yes if it has stayed stopped since then, or start it' : '';
    const details = { server, why: why + remedy };
    const error = new UnderstudyError('cutover-refused', details);
    if (!options.dryRun) throw error;
    const refusal = details.why === '' ? null : toErrorResponse(error).error;
    const steps = [
      `The cluster waits until it has everything that was written to ${server} by now.`,
      'It refuses if that server commits other writes meanwhile, or has transactions that still can.',
      'It stops following, drops its slots there, and starts.',
    ];
    return printPlan(context, options, { allowed: refusal === null, member: null, steps, refusal });
  }
  return await reportCluster(started, context, options);
}

/** A process that continues an import needs a moment to say how far that has come. */
async function waitForRestartedImport({ paths }: LocalCluster): Promise<LocalCluster> {
  const hasReported = (): true | null => {
    const cluster = inspectLocalCluster(paths.root);
    if (cluster.supervisorPid === null || !existsSync(paths.importRecord)) return true;
    const status = readImportStatus(paths);
    return (status?.pid === cluster.supervisorPid && status.phase !== 'copying') || null;
  };
  await pollUntil(hasReported, { intervalMs: POLL_MS, timeoutMs: STALL_TIMEOUT_MS });
  return inspectLocalCluster(paths.root);
}

async function reportCluster(
  started: LocalCluster,
  context: CommandContext,
  options: ImportCutoverOptions,
): Promise<ExitCode> {
  const client = createLocalClient(started);
  await waitUntilReady(client, context);
  const instructions = await fetchConnectionInstructions(client, started.runtime!.token, 'detached');
  printConnectionInstructions(instructions, context, options.json ?? false);
  return exitCodeForHealth(instructions.status.verdict);
}

function explainMissingCopy(cluster: LocalCluster): UnderstudyError {
  const status = findUnfinishedImport(cluster);
  const path = cluster.paths.root;
  if (status === null) return new UnderstudyError('not-following', { path });
  const server = status.source;
  if (cluster.supervisorPid === null) return new UnderstudyError('copy-unfinished', { path, server });
  const why = status.phase === 'following' ? 'an earlier request is being answered' : summarizeImport(status);
  return new UnderstudyError('cutover-refused', { server, why: `cannot be taken over yet (${why})` });
}

/**
 * Waits until the cluster has an API, or the import has answered a request by writing the cutover file again. The
 * import limits its own waits, and may copy large tables meanwhile.
 */
async function waitForAnswer({ paths, supervisorPid }: LocalCluster, hasRequest: boolean): Promise<LocalCluster> {
  for (let importedAtMs = monotonicMs(); ; await sleep(POLL_MS)) {
    const cluster = inspectLocalCluster(paths.root);
    const status = readImportStatus(paths);
    if (cluster.supervisorPid !== supervisorPid || status?.phase === 'interrupted') {
      const why =
        status?.obstacle?.replace(/\.$/, '') ?? 'it ended before the cluster was ready. Run this command again';
      throw new UnderstudyError('supervisor-failed', { why, log: paths.log });
    }
    if (cluster.runtime !== null || (hasRequest && existsSync(paths.importCutoverFile))) return cluster;
    if (status?.phase === 'following' || status?.phase === 'switching') importedAtMs = monotonicMs();
    if (monotonicMs() - importedAtMs > STALL_TIMEOUT_MS) throw createClusterStalledError(null, STALL_TIMEOUT_MS);
  }
}

/** The replicas may copy for hours, so the user learns at once that the primary runs. */
async function waitUntilReady(client: ApiClient, { terminal }: CommandContext): Promise<void> {
  const stallTimeout = new StallTimeout(monotonicMs());
  const report = createWaitReporter(terminal);
  for (let isAnnounced = false; ; await sleep(STATUS_POLL_MS)) {
    const status = await client.status();
    if (status.ready) return;
    report(status);
    if (stallTimeout.hasStalled(status, monotonicMs()))
      throw createClusterStalledError(status, stallTimeout.stalledMs(monotonicMs()));
    if (isAnnounced || status.verdict === 'no-primary') continue;
    isAnnounced = true;
    terminal.err(
      'The primary runs, and applications can connect to the address of `understudy url`. Commits are protected once a replica has copied the data. Waiting for the replicas…\n',
    );
  }
}
