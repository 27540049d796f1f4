// `understudy backup create`: takes a verified backup of a running cluster, into its archive or as a single backup.

import { type Archive, addBackupToArchive, createSingleBackup, openArchiveStorage } from '@understudy/archive';
import { getClusterConfiguration } from '@understudy/core/archive';
import {
  type CopyProgress,
  EXIT_CODES,
  type ExitCode,
  formatBytes,
  formatCopyProgress,
  formatErrorWithDetail,
  UnderstudyError,
} from '@understudy/core/cluster';
import { pollUntil } from '@understudy/os';
import { translateArchiveErrors } from '../../../provision/origin.ts';
import type { ApiClient } from '../../client/api-client.ts';
import { printPlan } from '../../client/run-operation.ts';
import { connectToApi, resolvePostgresTlsOptions } from '../../client/target.ts';
import type { CommandContext, CommonCliOptions } from '../../context/command-context.ts';
import { toListedBackup } from './list.ts';
import { displayAddress, findOwnerConflict, joinAddress, requireArchive, resolveBackupLocation } from './locations.ts';

/** How long a cluster that has just started may take to begin archiving. */
const ARCHIVER_START_TIMEOUT_MS = 15_000;
const POLL_MS = 200;
const PROGRESS_INTERVAL_MS = 10_000;

export interface BackupCreateOptions extends CommonCliOptions {
  readonly into?: string;
  readonly dryRun?: boolean;
}

/**
 * Backs up the primary, because only the primary is certain to have every acknowledged commit. Throws `backup-exists`,
 * `archive-unusable` or `backup-failed`.
 */
export async function run(context: CommandContext, options: BackupCreateOptions): Promise<ExitCode> {
  const client = await connectToApi(context, options, 'backup');
  const { cluster, primary } = await client.status();
  const url = new URL(await client.connectionUrl('agent'));
  const { address, isClusterArchive, keyFile, state } = await resolveBackupLocation(context, options, options.into);
  const name = `${cluster}-${new Date().toISOString().replaceAll(/[-:]|[.]\d+/g, '')}`;
  const destination = isClusterArchive ? address : joinAddress(address, name);
  const path = displayAddress(destination);
  const archive = await translateArchiveErrors(displayAddress(address), async () => {
    if (isClusterArchive) return await openClusterArchive(client, address, keyFile);
    for (const each of [address, destination])
      if ((await (await openArchiveStorage(each, keyFile)).listChildren('')).includes('archive.json'))
        throw new UnderstudyError('backup-exists', { path: displayAddress(each) });
    return null;
  });
  const id = primary ?? 'the primary';
  if (options.dryRun) {
    const steps = [
      `All data of ${id} (${url.host}) is copied through the replication protocol. The server keeps working.`,
      `The copy goes to ${archive ? "the cluster's archive" : 'a new archive'}, ${path}. Every file is checked against PostgreSQL's backup manifest.`,
      'The command ends when the WAL that the copy needs is there too.',
    ];
    return printPlan(context, options, { allowed: true, member: primary, steps, refusal: null });
  }
  if (!options.json) context.terminal.err(`Copying ${id}…\n`);
  const endpoint = {
    host: url.hostname.replaceAll(/[[\]]/g, ''),
    port: Number(url.port),
    user: url.username,
    password: url.password,
    tls: await resolvePostgresTlsOptions(context, options, 'backup'),
  };
  let printedAtMs = performance.now();
  const onProgress = (progress: CopyProgress): void => {
    if (options.json || performance.now() - printedAtMs < PROGRESS_INTERVAL_MS) return;
    printedAtMs = performance.now();
    context.terminal.err(`${formatCopyProgress(progress)}\n`);
  };
  const record = await (archive
    ? addBackupToArchive(archive, { id, endpoint }, onProgress)
    : createSingleBackup(
        await openArchiveStorage(destination, keyFile),
        cluster,
        { id, endpoint, ...(state && { configuration: getClusterConfiguration(state) }) },
        onProgress,
      )
  ).catch(async (error: Error) => {
    // The backup waits for its WAL from the archiver.
    const archiver = archive && (await client.status().catch(() => null))?.archive;
    const lastFailure = archiver?.why ? { lastFailure: `The last failure of the archiver: ${archiver.why}.` } : {};
    throw new UnderstudyError('backup-failed', { why: formatErrorWithDetail(error), ...lastFailure }, { cause: error });
  });
  const text = `${path}\n${formatBytes(record.bytes)} in ${record.files} files of PostgreSQL ${record.serverVersion}, every file checked.\n`;
  const listed = { ...toListedBackup(path, cluster, record), state: 'usable' };
  context.terminal.out(options.json ? `${JSON.stringify(listed)}\n` : text);
  return EXIT_CODES.ok;
}

/**
 * Opens the cluster's archive for a backup. The archiver must be working: it supplies the backup's WAL, and it has
 * verified that the archive belongs to this cluster. Throws `backup-failed` or `archive-unusable`.
 */
async function openClusterArchive(client: ApiClient, address: string, keyFile: string | null): Promise<Archive> {
  const refusal = (why: string): UnderstudyError =>
    new UnderstudyError('backup-failed', { why: `${why}. With --into, the backup goes to another place` });
  // A failure without an alarm may be over already: the archiver's first attempt can precede the server's start.
  const readSettledStatus = async () => {
    const { archive } = await client.status();
    return archive?.state === 'archiving' || archive?.alarm ? archive : null;
  };
  const archiver =
    (await pollUntil(readSettledStatus, { timeoutMs: ARCHIVER_START_TIMEOUT_MS, intervalMs: POLL_MS })) ??
    (await client.status()).archive;
  if (archiver?.state !== 'archiving')
    throw refusal(`the cluster is not archiving: ${archiver?.why ?? 'its archiver has not started on this machine'}`);
  const archive = await requireArchive(address, keyFile);
  const conflict = await findOwnerConflict(address);
  if (conflict !== null) throw refusal(conflict);
  return archive;
}
