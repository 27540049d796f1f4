// `understudy backup delete`: removes one base backup from an archive, or one single backup from a folder of them.

import { type Archive, removeSingleBackup } from '@understudy/archive';
import { findObstacleToDeletion, listWindowIds } from '@understudy/core/archive';
import { EXIT_CODES, type ExitCode, UnderstudyError } from '@understudy/core/cluster';
import { toErrorResponse } from '../../../api/errors.ts';
import { translateArchiveErrors } from '../../../provision/origin.ts';
import { type OperationCliOptions, printPlan } from '../../client/run-operation.ts';
import type { CommandContext } from '../../context/command-context.ts';
import {
  displayAddress,
  findOwnerConflict,
  findPolicy,
  openArchives,
  resolveBackupLocation,
  SINGLE_BACKUP_FOLDER,
} from './locations.ts';

export interface BackupDeleteOptions extends OperationCliOptions {
  readonly id: string;
  readonly place?: string;
}

/** If an archive does not tell its policy, every moment in it counts as needed. */
const KEEP_EVERYTHING = { retentionMs: Number.POSITIVE_INFINITY, backupIntervalMs: Number.POSITIVE_INFINITY };

/** Throws `no-such-backup`, `backup-needed`, `needs-yes`, `not-confirmed` or `archive-unusable`. */
export async function run(context: CommandContext, options: BackupDeleteOptions): Promise<ExitCode> {
  const { id } = options;
  const location = await resolveBackupLocation(context, options, options.place);
  const { archives, failures } = await openArchives(location);
  for (const archive of archives) {
    const path = archive.storage.displayName;
    const inventory = await translateArchiveErrors(path, () => archive.readInventory());
    const entry = inventory.entries.find(each => each.id === id);
    if (entry === undefined) continue;
    const policy = await translateArchiveErrors(path, () => findPolicy(archive, location));
    const isSingle = policy === null && inventory.entries.length === 1 && SINGLE_BACKUP_FOLDER.test(path);
    const windowIds = listWindowIds(inventory, policy ?? KEEP_EVERYTHING, Date.now());
    const why = isSingle ? null : findObstacleToDeletion(inventory, entry, windowIds);
    const refusal = why === null ? null : new UnderstudyError('backup-needed', { id, why });
    const effect = `permanently deletes the ${isSingle ? 'single' : 'base'} backup ${id}`;
    if (options.dryRun) {
      const steps = [`The command ${effect} in ${path}.`];
      return printPlan(context, options, {
        allowed: !refusal,
        member: null,
        steps,
        refusal: refusal && toErrorResponse(refusal).error,
      });
    }
    if (refusal) throw refusal;
    await requireYes(context, options, { what: '`understudy backup delete`', effect, path });
    const conflict = isSingle ? null : await findOwnerConflict(path);
    if (conflict !== null) throw new UnderstudyError('archive-unusable', { path, why: conflict });
    await translateArchiveErrors(path, () => (isSingle ? removeSingleBackup(archive) : removeBaseBackup(archive, id)));
    const message = `The backup ${id} was deleted from ${path}.`;
    context.terminal.out(`${options.json ? JSON.stringify({ message, id, archive: path }) : message}\n`);
    return EXIT_CODES.ok;
  }
  throw failures[0] ?? new UnderstudyError('no-such-backup', { id, path: displayAddress(location.address) });
}

async function requireYes(
  context: CommandContext,
  { yes, json }: OperationCliOptions,
  details: { readonly what: string; readonly effect: string; readonly path: string },
): Promise<void> {
  if (yes) return;
  if (json || context.confirm === null) throw new UnderstudyError('needs-yes', details);
  if (!(await context.confirm(`This ${details.effect} in ${details.path}. Continue?`)))
    throw new UnderstudyError('not-confirmed', { what: details.what });
}

async function removeBaseBackup(archive: Archive, id: string): Promise<void> {
  try {
    await archive.removeBackup(id);
  } finally {
    await archive.recordRevision();
  }
}
