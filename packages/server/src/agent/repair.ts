// Brings a member's data directory back in line with its upstream, by a rewind or a new clone.
//
// A former primary may have WAL past the point where the new timeline forked. That WAL is saved first and its range is reported (guarantee G7). Then a rewind is tried, and if that is not possible the member is cloned again. The old data directory is kept as `<dataDirectory>.replaced` until the clone is complete.

import { rename, rm, stat } from 'node:fs/promises';
import { formatLsn, type Lsn, type Operation, type SourceSpec } from '@understudy/core/cluster';
import { type Action, slotName } from '@understudy/core/failover';
import {
  archiveDivergedWal,
  clone,
  cloneFromRepository,
  exists,
  linkedTablespaces,
  PostgresError,
  putTablespacesAside,
  readFork,
  removeReplacedTablespaces,
  rewind,
} from '../postgres/index.ts';
import { inWords } from '../postgres/errors.ts';
import type { PerformerContext } from './context.ts';

/** If more WAL than this has diverged, it is not discarded automatically and an operator must intervene. */
const ARCHIVE_LIMIT_BYTES = 4 * 1024 ** 3;
const STOP_DEADLINE_MS = 10_000;
const SOURCE_AWAY: ReadonlySet<PostgresError['code']> = new Set(['connection-refused', 'server-not-accepting']);

type Progress = (operation: Operation) => void;
type Clone = Extract<Action, { kind: 'clone' }>;
type Source = Pick<Clone, 'from' | 'host' | 'port'>;
type Rejoin = Extract<Action, { kind: 'rejoin' }>;

/** Replaces the member's data with a clone of the primary. Diverged WAL is saved first (G7), and the old data is kept until the clone is complete. */
export async function replaceByClone(context: PerformerContext, action: Clone, signal: AbortSignal, onProgress: Progress): Promise<void> {
  const { server } = context;
  if (server.pid !== null) await server.stop(STOP_DEADLINE_MS);
  // A missing data directory or an unreadable timeline must not prevent the clone.
  const fork = action.lineage === undefined ? null : await readFork(server.spec.paths.dataDirectory, action.lineage).catch(() => null);
  if (fork !== null) await setAside(context, { fromLsn: fork.fromLsn, primary: action.from }, fork.endLsn);
  await putAside(context);
  await takeClone(context, action, signal, onProgress);
}

/** Rewinds to, or clones, the source of a standby cluster. Diverged WAL is saved first, and the old data is kept until the clone is complete. The source, which was observed just before, holds the authoritative data. */
export async function copySource(
  context: PerformerContext,
  { host, port, source, slot, forkLsn }: Extract<Action, { kind: 'copy-source' }>,
  signal: AbortSignal,
  onProgress: Progress,
): Promise<void> {
  const { server, watcher } = context;
  const from: Source = { from: 'the source', host, port };
  // Use the report, because a replica that accepts no connections has no observation.
  const seen = watcher.report();
  if (forkLsn !== null) {
    const endLsn = seen?.kind === 'replica' ? (seen.walEnd?.lsn ?? null) : null;
    if (server.pid !== null) await server.stop(STOP_DEADLINE_MS);
    await setAside(context, { fromLsn: forkLsn, primary: from.from }, endLsn);
    // A rewind connects as a superuser. That password is known only if the source takes the same credentials as this cluster's members.
    const isAlike = source.user === null && source.tls === null && server.spec.credentials.source === undefined;
    if (isAlike && (await tryRewind(context, from, slot, signal))) return;
  }
  await putAside(context);
  await takeClone(context, from, signal, onProgress, { source, slot });
}

/** Moves the data directory out of the way. The clone is renamed into its place once it is complete. */
async function putAside(context: PerformerContext): Promise<void> {
  const { server } = context;
  const { paths } = server.spec;
  if (server.pid !== null) await server.stop(STOP_DEADLINE_MS);
  if (!(await exists(paths.dataDirectory))) return;
  await removeReplaced(context);
  await putTablespacesAside(paths, context.isAlone());
  await rename(paths.dataDirectory, replacedDirectory(context));
}

async function removeReplaced(context: PerformerContext): Promise<void> {
  const replaced = replacedDirectory(context);
  await removeReplacedTablespaces(context.server.spec.paths, replaced, context.isAlone());
  await rm(replaced, { recursive: true, force: true });
}

async function takeClone(
  context: PerformerContext,
  source: Source,
  signal: AbortSignal,
  onProgress: Progress,
  standby: { readonly source: SourceSpec; readonly slot: string } | null = null,
): Promise<void> {
  const { server, member, say } = context;
  if (standby === null && (await tryRepository(context, source, signal))) return;
  say('clone-started', `${member} copies ${source.from}.`);
  const { bytes, files } = await clone(server.spec, {
    source: { host: source.host, port: source.port },
    ...(standby ? { standbyOf: standby.source } : {}),
    systemId: context.systemId(),
    slotName: standby?.slot ?? slotName(member),
    onProgress: progress => onProgress({ kind: 'cloning', ...progress }),
    signal,
  }).catch(async (error: unknown) => {
    if (error instanceof PostgresError && error.code === 'disk-full') await makeRoom(context, source);
    throw error;
  });
  await removeReplaced(context);
  say('clone-finished', `${member} has a verified copy of ${source.from} (${files} files).`, { bytes, files });
}

/** Tries to clone from the backup repository. Returns false if none is configured or the restore failed, so the data must come from the source. */
async function tryRepository(context: PerformerContext, source: Source, signal: AbortSignal): Promise<boolean> {
  const { server, member, say } = context;
  const { fetchBackup, fetchWal } = context.repository;
  if (fetchBackup === null || fetchWal === null) return false;
  say('clone-started', `${member} restores a backup from the repository.`);
  try {
    await cloneFromRepository(server.spec, { repository: { fetchBackup, fetchWal }, source, slotName: slotName(member), signal });
  } catch (error) {
    if (signal.aborted) throw error;
    say('decision', `${member} cannot use the repository, and copies ${source.from} instead: ${inWords(error as Error)}.`);
    return false;
  }
  await removeReplaced(context);
  say('clone-finished', `${member} was restored from the repository, and has caught up with ${source.from}.`);
  return true;
}

/** Repairs a member whose WAL continues past the fork point. Saves that WAL and reports its range, then rewinds the member if that is safe, and clones it otherwise. The old data directory is kept until the clone is complete. */
export async function rejoin(context: PerformerContext, action: Rejoin, signal: AbortSignal, onProgress: Progress): Promise<void> {
  const { server } = context;
  const source: Source = { from: action.primary, host: action.host, port: action.port };
  if (server.pid !== null) await server.stop(STOP_DEADLINE_MS);
  await setAside(context, action, action.toLsn);
  if (await tryRewind(context, source, slotName(context.member), signal)) return;
  // An interrupted rewind has already moved the data directory aside.
  await putAside(context);
  await takeClone(context, source, signal, onProgress);
}

async function setAside(
  { server, member, say }: PerformerContext,
  action: Pick<Rejoin, 'fromLsn' | 'primary'>,
  endLsn: Lsn | null,
): Promise<void> {
  const archive = await archiveDivergedWal(server.spec, {
    forkLsn: action.fromLsn,
    name: `fork-${formatLsn(action.fromLsn).replace('/', '-')}`,
    maxBytes: ARCHIVE_LIMIT_BYTES,
  });
  const from = formatLsn(archive.fromLsn);
  const to = formatLsn(endLsn ?? archive.toLsn);
  const lostBytes = endLsn !== null && endLsn > archive.fromLsn ? Number(endLsn - archive.fromLsn) : null;
  say(
    'wal-archived',
    `${member} has WAL from ${from} to ${to} that ${action.primary} does not have. It was saved in ${archive.directory}.`,
    {
      from,
      to,
      bytes: lostBytes,
      timeline: archive.timeline,
    },
  );
}

/** Returns false if a new clone is needed. */
async function tryRewind(context: PerformerContext, source: Source, slot: string, signal: AbortSignal): Promise<boolean> {
  const { server, member, say } = context;
  // Replaying CREATE TABLESPACE would point the link at the source's files if the source is on the same machine.
  if (!context.isAlone() && (await linkedTablespaces(server.spec.paths.dataDirectory)).length > 0) return false;
  try {
    const bytes = await rewind(server.spec, { source, slotName: slot, signal });
    say('rewind-finished', `${member} was rewound to the point where its timeline and that of ${source.from} diverged.`, { bytes });
    return true;
  } catch (error) {
    // A clone would fail as well, and the data is worth keeping for the next attempt.
    if (signal.aborted || (error instanceof PostgresError && SOURCE_AWAY.has(error.code))) throw error;
    say('decision', `${member} cannot be rewound, and is copied again: ${(error as Error).message}.`);
    return false;
  }
}

/** Removes the old data after a clone did not fit beside it. The old data was only a precaution: the term's primary has everything that counts, and diverged WAL was saved. Without this, no further attempt could succeed. */
async function makeRoom(context: PerformerContext, source: Source): Promise<void> {
  const replaced = replacedDirectory(context);
  const isThere = await stat(replaced).then(
    () => true,
    () => false,
  );
  if (!isThere) return;
  await removeReplaced(context);
  context.say(
    'decision',
    `The old data of ${context.member} was removed, because there was not enough space to keep it next to a copy of ${source.from}.`,
  );
}

function replacedDirectory({ server }: PerformerContext): string {
  return `${server.spec.paths.dataDirectory}.replaced`;
}

/** Returns the system identifier, or throws `clone-failed` if the cluster has none yet. */
export function requireSystemId(systemId: string | null): string {
  if (systemId === null) throw new PostgresError('clone-failed', 'the cluster has no system identifier yet');
  return systemId;
}
