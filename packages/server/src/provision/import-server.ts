// Imports a running external server (the "source") into a new cluster (`up --from postgresql://…`), and reports the
// progress and what differs in the copy. With `followsSource`, the import keeps replicating from the source after the
// initial copy, until the user runs `understudy cluster finish-import` to cut over.

import { basename } from 'node:path';
import { isDeepStrictEqual } from 'node:util';
import { formatIsoTime, UnderstudyError } from '@understudy/core/cluster';
import { type CopyDifference, formatNameList, listWriteBarriers, type WriteAccess } from '@understudy/core/import';
import { isAccessible, monotonicMs, readIfExists, sleep, succeeds } from '@understudy/os';
import { appendFile, rm } from '@understudy/os/fs';
import { DEFAULT_SUPERUSER } from '@understudy/postgres/client';
import type { ServerSpec } from '@understudy/postgres/config';
import type { CloneProgress, ImportStreamingOptions } from '@understudy/postgres/datadir';
import {
  formatSubscriptionName,
  type ImportJournal,
  type ImportProgress,
  type ImportResult,
  importSlotName,
  listImportSlots,
  listSubscriptions,
  readResumableSystemId,
  readWriteAccess,
  runLogicalImport,
  runPhysicalImport,
  type SourceSubscription,
  SubscriptionHandover,
} from '@understudy/postgres/external';
import { readControlFile } from '@understudy/postgres/formats';
import { writeFileDurably } from '@understudy/store';
import {
  type ImportCutoverRequest,
  readImportCutoverRequest,
  removeImportCutoverFiles,
  writeImportCutoverFile,
} from '../cluster-dir/import-cutover-file.ts';
import {
  createImportStatus,
  type ImportStatus,
  readImportStatus,
  summarizeImport,
  writeImportStatus,
} from '../cluster-dir/import-status.ts';
import type { ClusterPaths } from '../cluster-dir/paths.ts';
import type { ProgressEvent, ProgressListener } from '../cluster-dir/progress.ts';
import { ImportedRules } from './import-access-rules.ts';
import {
  formatFinding,
  type ImportChoices,
  type ImportPlan,
  type ImportSource,
  withImportErrors,
} from './import-checks.ts';
import { recordImportSlots, releaseImportSlots } from './import-cleanup.ts';
import { type ProbeOtherMembers, SourceInspector } from './import-inspector.ts';
import { createImportRecordWriter, readImportRecord } from './import-record.ts';
import type { ImportRecord } from './import-record-schema.ts';
import { CutoverWriters } from './import-writers.ts';

const MAX_PRINTED_DIFFERENCES = 50;
const MAX_KEPT_NOTES = 200;
const STATUS_INTERVAL_MS = 500;
const SLOT_INTERVAL_MS = 2000;

export interface ImportContext {
  readonly progress: ProgressListener;
  readonly paths: ClusterPaths;
  /** Returns the reason why the cluster could not start now, or null. It is called for each cutover and dry run. */
  readonly findStartObstacle?: () => Promise<string | null>;
  /** Absent if all members use this machine's installation. */
  readonly probeOtherMembers?: ProbeOtherMembers;
  readonly signal?: AbortSignal;
}

/** Owns an import's status, and shows it to the waiting command and in the status file. */
class ImportReporter {
  readonly #context: ImportContext;
  #status: ImportStatus;
  #reportedAtMs = Number.NEGATIVE_INFINITY;

  constructor(source: string, context: ImportContext, notes: ImportStatus['notes']) {
    this.#context = context;
    this.#status = { ...createImportStatus(source), notes };
  }

  /** Frequent changes of the figures are reported at intervals. */
  update(change: Partial<ImportStatus>, state: ProgressEvent['state'] = 'progress'): void {
    this.#status = { ...this.#status, ...change };
    if (state === 'progress' && monotonicMs() - this.#reportedAtMs < STATUS_INTERVAL_MS) return;
    this.#reportedAtMs = monotonicMs();
    const { source, phase, copied } = this.#status;
    if (phase === 'copying')
      this.#emit({ state, message: `copying ${source}`, ...copied, bytesTotal: copied?.bytesTotal ?? 0 });
    else this.#emit({ state, message: state === 'begin' ? `following ${source}` : summarizeImport(this.#status) });
  }

  /** Reports something that the operator must know, as a sentence without the final period. `status` repeats it. */
  note(message: string): void {
    const notes = [...this.#status.notes.filter(note => note.message !== message), { atMs: Date.now(), message }];
    this.#status = { ...this.#status, notes: notes.slice(-MAX_KEPT_NOTES) };
    this.#emit({ state: 'done', message });
  }

  setObstacle(reason: string | null): void {
    const obstacle = reason && `${this.#status.source} ${reason}.`;
    if (obstacle === this.#status.obstacle) return;
    this.#status = { ...this.#status, obstacle };
    this.#emit(obstacle ? { state: 'warning', message: obstacle } : { state: 'done', message: 'the copy continues' });
  }

  /** Ends the present phase with a message. */
  enter(phase: ImportStatus['phase'], event: Pick<ProgressEvent, 'state' | 'message'>): void {
    this.#emit(event);
    this.#status = { ...this.#status, phase, ...(phase === 'switching' && { hasSwitched: true }) };
    writeImportStatus(this.#context.paths, this.#status);
  }

  #emit(event: Omit<ProgressEvent, 'kind' | 'step'>): void {
    writeImportStatus(this.#context.paths, this.#status);
    this.#context.progress({ kind: 'step', step: this.#status.phase === 'copying' ? 'restore' : 'follow', ...event });
  }
}

/**
 * Creates the member's data directory by copying the external server, and returns the cluster's access rules. After an
 * error, a copy that has followed stays with its slot, and the next call continues it; see `abandonImport`. Throws
 * `server-uncopyable`, `bad-access-rules`, or the abort reason if the signal is aborted.
 */
export async function importExternalServer(
  spec: ServerSpec,
  server: ImportSource,
  plan: ImportPlan,
  context: ImportContext & ImportChoices,
): Promise<string | null> {
  const { endpoint, displayAddress } = server;
  const { logicalCopy, inspection } = plan;
  const { paths, followsSource, signal = new AbortController().signal } = context;
  const saved = await readImportRecord(paths);
  const { major } = spec.provider.version;
  const refuse = (why: string): Error =>
    new UnderstudyError('server-uncopyable', {
      server: displayAddress,
      why: `${paths.root} holds a copy that follows, and ${why}. \`understudy destroy\` deletes that copy`,
    });
  const hasStandby = async (): Promise<boolean> => (await readResumableSystemId(spec.paths)) !== null;
  if (logicalCopy !== null && (await hasStandby())) throw refuse(logicalCopy.reason);
  if (!followsSource && (saved !== null || (await hasStandby()))) throw refuse('--follow is missing');
  if (saved !== null && saved.major !== major) throw refuse(`it needs PostgreSQL ${saved.major}`);
  const handover = new SubscriptionHandover(endpoint, saved?.disabled);
  const writeRecord = createImportRecordWriter(paths);
  const { superuserRole } = spec.credentials;
  const rules = new ImportedRules({ ...server, superuserRole }, context.access, saved?.rules);
  let record = saved;
  const updateRecord = async (change: Partial<ImportRecord>): Promise<void> => {
    if (record === null) return;
    record = { ...record, knowledge: inspector.knowledge, rules: rules.state, ...change };
    await writeRecord(record);
  };
  const isDecided = (): boolean => record !== null && record.decidedAtMs !== null;
  const reporter = new ImportReporter(displayAddress, context, (saved && readImportStatus(paths)?.notes) ?? []);
  const onNote = (message: string): void => reporter.note(message);
  const undoHandover = async (): Promise<void> => {
    if (handover.disabled.length === 0) return;
    await handover.undo();
    await succeeds(updateRecord({ disabled: handover.disabled }));
    if (handover.disabled.length > 0)
      onNote(
        `These subscriptions were disabled on ${displayAddress} for the cutover, and could not be enabled again: ${formatSubscriptionNames(handover.disabled)}`,
      );
  };
  const inspector = new SourceInspector(
    {
      spec,
      server,
      plan,
      probeOtherMembers: context.probeOtherMembers,
      onNote,
      signal,
    },
    saved?.knowledge,
  );
  /** The copy sees a request only after the checks of `checkRequest`. */
  let accepted: ImportCutoverRequest | 'checking' | null = null;
  /** Belongs to the last request. */
  let writers = null as CutoverWriters | null;
  const isDryRun = (): boolean => accepted !== 'checking' && accepted?.isDryRun === true;
  const answer = (why: string, needsConfirmation = false): void => {
    writeImportCutoverFile(paths, { server: displayAddress, why, needsConfirmation });
    accepted = null;
  };
  const listDatabases = (): readonly string[] => [
    'postgres',
    ...inspector.knowledge.source.databases.map(({ name }) => name),
  ];
  const findRefusal = async (request: ImportCutoverRequest): Promise<string | null> => {
    const obstacle = await context.findStartObstacle?.();
    if (obstacle) return `cannot be taken over yet, because ${obstacle}`;
    const atCutover = { given: request.accessRules ?? null, earlierRulesFile: paths.importEarlierRules };
    // Both wait for a source that does not answer, so one after the other would double the pause.
    const choosing = rules.choose(listDatabases(), onNote, atCutover);
    const checking = inspector.check(request);
    await Promise.allSettled([choosing, checking]);
    return (await checking) ?? (await choosing);
  };
  const checkRequest = async (request: ImportCutoverRequest): Promise<void> => {
    accepted = 'checking';
    writers = new CutoverWriters(endpoint, request, onNote);
    const refusal = await findRefusal(request).catch(
      (error: Error) => `cannot be taken over yet, because ${error.message}`,
    );
    if (refusal === null) accepted = request;
    else answer(refusal);
  };
  const followOptions: ImportStreamingOptions = {
    onBegin: () => {
      answer('');
      inspector.prepareForCutover();
      const message = `${displayAddress} is copied. When no application writes there any more, run \`understudy cluster finish-import\``;
      reporter.enter('following', { state: 'done', message });
      reporter.update({}, 'begin');
    },
    onLag: lagBytes => reporter.update({ lagBytes }),
    onObstacle: reason => reporter.setObstacle(reason),
    onNote,
    getCommand: () => {
      if (accepted !== null) return accepted === 'checking' ? 'follow' : accepted.command;
      const request = readImportCutoverRequest(paths);
      // If the answer cannot be written, the request is still pending, and is checked again.
      if (request !== null) checkRequest(request).catch(() => (accepted = null));
      return 'follow';
    },
    answerDryRun: async () => {
      if (!isDryRun()) return false;
      await writers?.check();
      answer('');
      return true;
    },
    onMarker: marker => writers?.addMarker(marker),
    checkWriters: async () => (await writers?.check()) ?? null,
    beforeCutover: async () => {
      await handover
        .disable(disabled => updateRecord({ disabled }))
        .catch((error: Error) => onNote(`The subscriptions of ${displayAddress} may still run: ${error.message}`));
      await writers?.prepare(handover.disabled.length > 0);
    },
    onCutoverRefused: async (reason, needsConfirmation) => {
      if (!isDryRun()) {
        await undoHandover();
        reporter.enter('following', { state: 'failed', message: `there was no cutover: ${displayAddress} ${reason}` });
      }
      answer(reason, needsConfirmation);
    },
    signal,
  };
  const onProgress = ({ bytesDone, bytesTotal, elapsedMs = 0 }: CloneProgress): void =>
    reporter.update({ copied: { bytesDone, elapsedMs, bytesTotal: bytesTotal && Math.max(bytesTotal, bytesDone) } });
  let pattern = saved?.pattern ?? `^${importSlotName(spec.paths.dataDirectory)}`;
  let isCompared = saved !== null;
  const onDifferences = async (differences: readonly CopyDifference[]): Promise<void> => {
    if (differences.length > 0)
      for (const note of await recordDifferences(differences, paths.importDifferences)) onNote(note);
    else if (!isCompared) onNote(`The roles, rights and objects are the same as on ${displayAddress}`);
    if (followsSource && !isCompared) {
      // The table sync comes next. ReplicationSlotNameForTablesync in tablesync.c names its slots.
      pattern += `|^pg_[0-9]+_sync_[0-9]+_${(await readControlFile(spec.paths.dataDirectory)).systemId}$`;
      await recordImportSlots(paths, { source: endpoint, pattern }, onNote);
    }
    isCompared = true;
  };
  const copy = (start: Pick<ImportRecord, 'access' | 'subscriptions'>): Promise<ImportResult> => {
    const { getInheritedSettings } = inspector;
    const save = async (progress: ImportProgress): Promise<void> => {
      const { endpoint: _, ...recordedServer } = server;
      const member = basename(spec.paths.memberDirectory);
      const facts = { member, major, server: recordedServer, tls: endpoint.tls ?? null, plan, pattern, progress };
      record ??= { ...facts, ...start, knowledge: inspector.knowledge, disabled: [], decidedAtMs: null, result: null };
      const decides = progress.cutover !== null && !isDecided();
      await updateRecord({ ...facts, ...(decides && { decidedAtMs: writers?.markerAtMs ?? Date.now() }) });
      if (decides) reporter.enter('switching', { state: 'done', message: 'the copy has stopped following' });
    };
    // The record's plan chooses the same method, which gets its own progress back.
    const createJournal = <T extends ImportProgress>(): ImportJournal<T> | undefined =>
      followsSource ? { saved: (saved?.progress ?? null) as T | null, save } : undefined;
    const common = { followOptions: followsSource ? followOptions : null, getInheritedSettings, signal };
    if (!logicalCopy)
      return runPhysicalImport(spec, endpoint, {
        ...common,
        journal: createJournal(),
        onProgress,
        checkCopy: inspector.isPartlyUnchecked ? inspector.checkPhysicalCopy : null,
      });
    onNote(`${displayAddress} is copied logically: ${logicalCopy.reason}`);
    const onCopySize = (bytesDone: number): void => onProgress({ bytesDone, bytesTotal: server.bytes });
    return runLogicalImport(spec, endpoint, {
      ...common,
      journal: createJournal(),
      pgDumpDirectory: logicalCopy.pgDumpDirectory,
      onCopySize,
      onDifferences,
      onNote,
    });
  };
  for (const finding of plan.findings) onNote(formatFinding(finding));
  if (superuserRole !== DEFAULT_SUPERUSER)
    onNote(
      `The role ${DEFAULT_SUPERUSER} is no superuser on ${displayAddress}, and keeps its rights. This cluster's superuser is ${superuserRole}, whose login \`understudy url\` prints. Row-level security does not apply to it, so let applications log in with their own roles`,
    );
  if (saved === null) await rm(paths.importDifferences, { force: true });
  if (followsSource && !isDecided()) await recordImportSlots(paths, { source: endpoint, pattern }, onNote);
  reporter.update({}, 'begin');
  if (isDecided()) reporter.enter('switching', { state: 'done', message: 'the interrupted cutover continues' });
  const ended = new AbortController();
  // The waiting command must also see activity during a long fsync.
  const reportPeriodically = async (): Promise<void> => {
    for (; !ended.signal.aborted; await sleep(SLOT_INTERVAL_MS, ended.signal)) {
      const slots = followsSource && !isDecided() ? await listImportSlots(endpoint, pattern).catch(() => null) : null;
      if (!ended.signal.aborted) reporter.update(slots ? { slots, slotsAtMs: Date.now() } : {});
      if (slots) await succeeds(inspector.followSettings().then(() => rules.refresh()));
      const hasNews = !isDeepStrictEqual(
        [record?.knowledge.source, record?.rules],
        [inspector.knowledge.source, rules.state],
      );
      if (hasNews && !ended.signal.aborted) await succeeds(updateRecord({}));
    }
  };
  void reportPeriodically();
  try {
    if (!isDecided()) await undoHandover();
    // A copy that follows goes on, because its cutover chooses the rules again, and can be given some.
    if (saved === null || (isDecided() && rules.state.chosen === undefined)) {
      await succeeds(rules.refresh());
      const refusal = await rules.choose(listDatabases(), onNote);
      if (refusal) throw new UnderstudyError('server-uncopyable', { server: displayAddress, why: `it ${refusal}` });
    }
    let subscriptions =
      saved?.subscriptions ?? (await withImportErrors(displayAddress, () => listSubscriptions(endpoint)));
    // An import may continue or start again after the operator has stopped the writers.
    const recorded = JSON.parse((await readIfExists(paths.importAccess)) || '{}') as Record<string, WriteAccess>;
    const access =
      saved?.access ??
      recorded[displayAddress] ??
      (await withImportErrors(displayAddress, () => readWriteAccess(endpoint)));
    await writeFileDurably(paths.importAccess, JSON.stringify({ [displayAddress]: access }), 0o600);
    let result = saved?.result ?? (await withImportErrors(displayAddress, () => copy({ access, subscriptions })));
    await updateRecord({ result });
    // The applications may have returned to the source while the import did not run.
    if (saved?.decidedAtMs)
      result = {
        ...result,
        doubt:
          result.doubt ??
          `was not checked for writes after ${formatIsoTime(saved.decidedAtMs)}: the cutover was interrupted then. Shut that server down if it still runs`,
      };
    // A logical copy has checked last, and its own cleanup commits on the source.
    if (logicalCopy === null && !result.doubt && !result.isSourceGone) await writers?.checkAgain();
    await releaseImportSlots(paths, onNote, { isSourceGone: result.isSourceGone });
    const isSourceGone = result.isSourceGone || (await isAccessible(paths.importSource));
    // The source's password must not stay in a cluster's directory.
    for (const path of [paths.importSource, paths.importAccess]) await rm(path, { force: true });
    // The source may have been shut down for the cutover.
    if (!isSourceGone) subscriptions = await listSubscriptions(endpoint).catch(() => subscriptions);
    const areCopied = logicalCopy === null || inspection.source.isSuperuser;
    for (const note of describeSubscriptions(subscriptions, areCopied, result)) onNote(note);
    for (const note of describeImportResult(displayAddress, result, writers)) onNote(note);
    const barriers = listWriteBarriers(access, result.writeAccess);
    if (barriers.length > 0)
      onNote(
        `Warning: this cluster has inherited what keeps applications from writing to the old server. To undo that here: ${barriers.join('; ')}`,
      );
    reporter.enter('finished', { state: 'done', message: 'the import is finished' });
    return rules.state.chosen!;
  } catch (error) {
    if (!isDecided()) await undoHandover();
    if (record === null && !(await hasStandby())) await releaseImportSlots(paths, onNote);
    reporter.update({ lagBytes: null, obstacle: signal.aborted ? null : (error as Error).message });
    reporter.enter('interrupted', { state: 'failed', message: `the import of ${displayAddress} has ended` });
    throw error;
  } finally {
    ended.abort();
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

function describeImportResult(
  displayAddress: string,
  { uncopiedRelations, doubt }: ImportResult,
  writers: CutoverWriters | null,
): readonly string[] {
  const exception =
    uncopiedRelations[0] === undefined
      ? ''
      : `, except for these unlogged tables and sequences, which are EMPTY here: ${formatNameList(uncopiedRelations.map(({ name }) => name))} (${uncopiedRelations[0].reason})`;
  if (doubt) return [`${displayAddress} is copied${exception}. The last writes may be missing, because it ${doubt}`];
  if (writers === null)
    return [`${displayAddress} is copied${exception}. What is written there from now on is not in this cluster`];
  return writers.describeResult(displayAddress, exception);
}
