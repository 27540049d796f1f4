// Imports a running external server (the "source") into a new cluster (`up --from postgresql://…`), and reports the
// progress and what differs in the copy. With `followsSource`, the import keeps replicating from the source after the
// initial copy, until the user runs `understudy cluster finish-import` to cut over.

import { formatBytes } from '@understudy/core/cluster';
import { type CopyDifference, formatNameList, selectSettingsOfCopy } from '@understudy/core/import';
import { appendFile, rm } from '@understudy/os/fs';
import { DEFAULT_SUPERUSER } from '@understudy/postgres/client';
import type { ServerSpec } from '@understudy/postgres/config';
import type { CloneProgress, ImportStreamingOptions } from '@understudy/postgres/datadir';
import {
  formatSubscriptionName,
  type ImportResult,
  listSubscriptions,
  runLogicalImport,
  runPhysicalImport,
  type SourceSubscription,
  SubscriptionHandover,
} from '@understudy/postgres/external';
import {
  type ImportCutoverPaths,
  isImportCutoverDryRun,
  readImportCutoverRequest,
  removeImportCutoverFiles,
  writeImportCutoverFile,
} from '../cluster-dir/import-cutover-file.ts';
import type { ClusterPaths } from '../cluster-dir/paths.ts';
import type { ProgressEvent, ProgressListener } from '../cluster-dir/progress.ts';
import {
  checkPhysicalCopy,
  formatFinding,
  type ImportPlan,
  type ImportSource,
  PROGRESS_INTERVAL_MS,
  withImportErrors,
} from './import-checks.ts';

export type ImportPaths = ImportCutoverPaths & Pick<ClusterPaths, 'importDifferences'>;

const MAX_PRINTED_DIFFERENCES = 50;

interface ImportContext {
  readonly progress: ProgressListener;
  readonly paths: ImportPaths;
  readonly followsSource: boolean;
  readonly signal?: AbortSignal;
}

/**
 * Creates the member's data directory by copying the external server. Throws `server-uncopyable`, or the abort reason
 * if the signal is aborted.
 */
export async function importExternalServer(
  spec: ServerSpec,
  server: ImportSource,
  plan: ImportPlan,
  context: ImportContext,
): Promise<void> {
  const { endpoint, displayAddress } = server;
  const { logicalCopy, inspection } = plan;
  const handover = new SubscriptionHandover(endpoint);
  const { progress, paths, followsSource, signal = new AbortController().signal } = context;
  let step: Pick<ProgressEvent, 'step' | 'message'> = { step: 'restore', message: `copying ${displayAddress}` };
  const reportStep = (state: ProgressEvent['state'], extraFields: Partial<ProgressEvent> = {}): void =>
    progress({ kind: 'step', ...step, state, ...extraFields });
  const onNote = (message: string): void => {
    reportStep('done', { message });
    reportStep('begin');
  };
  const undoHandover = async (): Promise<void> => {
    await handover.undo();
    if (handover.disabled.length > 0)
      onNote(
        `These subscriptions were disabled on ${displayAddress} for the cutover, and could not be enabled again: ${formatSubscriptionNames(handover.disabled)}`,
      );
  };
  const beginFollowing = (refusal = ''): void => {
    writeImportCutoverFile(paths, displayAddress, refusal);
    step = { step: 'follow', message: `following ${displayAddress}` };
    reportStep('begin');
  };
  const answerDryRun = (refusal = ''): boolean => {
    const isDryRun = isImportCutoverDryRun(paths);
    if (isDryRun) writeImportCutoverFile(paths, displayAddress, refusal);
    return isDryRun;
  };
  let obstacle: string | null = null;
  const followOptions: ImportStreamingOptions = {
    onBegin: () => {
      reportStep('done', {
        message: `${displayAddress} is copied. When no application writes there any more, run \`understudy cluster finish-import\``,
      });
      beginFollowing();
    },
    onLag: lagBytes =>
      reportStep('progress', {
        message: `${step.message}: ${lagBytes === null ? 'no WAL arrives' : `${formatBytes(lagBytes)} behind`}`,
      }),
    onObstacle: reason => {
      if (reason !== null && reason !== obstacle) onNote(`Warning: ${displayAddress} ${reason}`);
      obstacle = reason;
    },
    getCommand: () => readImportCutoverRequest(paths),
    answerDryRun,
    beforeCutover: () =>
      handover
        .disable()
        .catch((error: Error) => onNote(`The subscriptions of ${displayAddress} may still run: ${error.message}`)),
    onCutoverRefused: async refusalReason => {
      if (answerDryRun(refusalReason)) return;
      await undoHandover();
      reportStep('failed', { message: `there was no cutover: ${displayAddress} ${refusalReason}` });
      beginFollowing(refusalReason);
    },
    signal,
  };
  const onProgress = ({ bytesDone, bytesTotal, elapsedMs = 0 }: CloneProgress): void =>
    reportStep('progress', {
      bytesDone,
      elapsedMs,
      ...(bytesTotal !== null && { bytesTotal: Math.max(bytesTotal, bytesDone) }),
    });
  let isCompared = false;
  const onDifferences = async (differences: readonly CopyDifference[]): Promise<void> => {
    if (differences.length > 0)
      for (const note of await recordDifferences(differences, paths.importDifferences)) onNote(note);
    else if (!isCompared) onNote(`The roles, rights and objects are the same as on ${displayAddress}`);
    isCompared = true;
  };
  const copy = (): Promise<ImportResult> => {
    const inheritedSettings = selectSettingsOfCopy(inspection.source.settings);
    const common = { followOptions: followsSource ? followOptions : null, inheritedSettings, signal };
    if (!logicalCopy)
      return runPhysicalImport(spec, endpoint, {
        ...common,
        onProgress,
        checkCopy: async target => {
          for (const finding of await checkPhysicalCopy(spec, target, plan)) onNote(formatFinding(finding));
        },
      });
    onNote(`${displayAddress} is copied logically: ${logicalCopy.reason}`);
    const onCopySize = (bytesDone: number): void => onProgress({ bytesDone, bytesTotal: server.bytes });
    return runLogicalImport(spec, endpoint, {
      ...common,
      pgDumpDirectory: logicalCopy.pgDumpDirectory,
      onCopySize,
      onDifferences,
      onNote,
    });
  };
  for (const finding of plan.findings) reportStep('done', { message: formatFinding(finding) });
  const { superuserRole } = spec.credentials;
  if (superuserRole !== DEFAULT_SUPERUSER)
    reportStep('done', {
      message: `The role ${DEFAULT_SUPERUSER} is no superuser on ${displayAddress}, and keeps its rights. This cluster's superuser is ${superuserRole}, whose login \`understudy url\` prints. Row-level security does not apply to it, so let applications log in with their own roles`,
    });
  await rm(paths.importDifferences, { force: true });
  reportStep('begin');
  // Report progress periodically, so that the waiting command sees activity even during a long fsync.
  const progressTimer = setInterval(() => reportStep('progress'), PROGRESS_INTERVAL_MS);
  try {
    let subscriptions = await withImportErrors(displayAddress, () => listSubscriptions(endpoint));
    const result = await withImportErrors(displayAddress, copy);
    // The source may have been shut down for the cutover.
    subscriptions = await listSubscriptions(endpoint).catch(() => subscriptions);
    const areCopied = logicalCopy === null || inspection.source.isSuperuser;
    for (const note of describeSubscriptions(subscriptions, areCopied, result)) onNote(note);
    reportStep('done', { message: describeImportResult(displayAddress, result) });
  } catch (error) {
    await undoHandover();
    reportStep('failed');
    throw error;
  } finally {
    clearInterval(progressTimer);
    removeImportCutoverFiles(paths);
  }
}

/** Appends every difference to `file`, and returns a summary, in sentences without the final period. */
async function recordDifferences(differences: readonly CopyDifference[], file: string): Promise<readonly string[]> {
  const lines = differences.flatMap(({ change, objects }) => objects.map(object => `${object}: ${change}\n`));
  await appendFile(file, lines.join(''), { mode: 0o600 });
  return [
    ...differences
      .slice(0, MAX_PRINTED_DIFFERENCES)
      .map(({ change, objects }) => `Differs in the copy: ${formatNameList(objects)}: ${change}`),
    `Warning: roles, rights or objects differ from the old server (${lines.length} in all). ${file} lists each of them`,
  ];
}

const formatSubscriptionNames = (subscriptions: readonly SourceSubscription[]): string =>
  formatNameList(subscriptions.map(formatSubscriptionName));

/** Says how to continue each of the source's subscriptions in the copy, in sentences without the final period. */
function describeSubscriptions(
  subscriptions: readonly SourceSubscription[],
  areCopied: boolean,
  { detachedSubscriptions }: ImportResult,
): readonly string[] {
  const adviceFor = (subscription: SourceSubscription): string => {
    if (!areCopied) return 'Only a superuser can copy subscriptions, so these are missing';
    if (detachedSubscriptions.includes(formatSubscriptionName(subscription)))
      return 'These subscriptions were applying changes while they were copied, so they have no slot here. To continue one, drop it, empty its tables, and create it again with another name';
    return subscription.isEnabled
      ? 'These subscriptions are disabled here, and still enabled on the old server. Do not enable one here if the old server has received changes since the copy, because the publisher does not send those again'
      : 'These subscriptions are disabled on both servers. Run ALTER SUBSCRIPTION name ENABLE here, and each continues where the old server stopped';
  };
  return [...new Set(subscriptions.map(adviceFor))].map(
    advice =>
      `${advice}: ${formatSubscriptionNames(subscriptions.filter(subscription => adviceFor(subscription) === advice))}`,
  );
}

function describeImportResult(displayAddress: string, { remainingSessions, uncopiedRelations }: ImportResult): string {
  const exception =
    uncopiedRelations[0] === undefined
      ? ''
      : `, except for these unlogged tables and sequences, which are EMPTY here: ${formatNameList(uncopiedRelations.map(({ name }) => name))} (${uncopiedRelations[0].reason})`;
  if (remainingSessions === null)
    return `${displayAddress} is copied${exception}. What is written there from now on is not in this cluster`;
  const completeMessage = `everything that was written to ${displayAddress} is here${exception}`;
  if (remainingSessions === 0) return completeMessage;
  const sessions = remainingSessions === 1 ? '1 session is' : `${remainingSessions} sessions are`;
  return `${completeMessage}. ${sessions} still connected to it: what they write from now on is not in this cluster`;
}
