// Creates the data directories of a new, empty cluster, with the application's role and database and the effects of the
// SQL files of the setting `init`. This happens before the cluster has a state, so no client sees a half-initialized
// database, and no directory counts as a member's data until all are complete.

import { basename, dirname, join, resolve } from 'node:path';
import { pipeline, Readable } from 'node:stream';
import { createGunzip } from 'node:zlib';
import { type Settings, UnderstudyError } from '@understudy/core/cluster';
import { readChunks, syncTree } from '@understudy/os';
import { readdirSync, statSync } from '@understudy/os/fs';
import { formatScriptFailure, ScriptInput, type ScriptLogin, ScriptSession } from '@understudy/postgres/client';
import type { ServerSpec } from '@understudy/postgres/config';
import { copyStoppedServer, writeNewDataDirectory } from '@understudy/postgres/datadir';
import { withLocalServer } from '@understudy/postgres/external';
import type { MemberPaths } from '@understudy/postgres/formats';
import { createScramVerifier } from '@understudy/postgres/instance';
import pg from 'pg';
import type { ProgressListener } from '../cluster-dir/progress.ts';
import type { ApplicationLogin } from '../cluster-dir/secrets.ts';
import { toUserError } from '../cluster-dir/user-errors.ts';

const PROGRESS_INTERVAL_MS = 5000;

/** True if the settings ask for more than the default role and an empty default database. */
export function wantsInitialDatabase({ user, password, database, init }: Settings): boolean {
  return [user, password, database, init].some(value => value !== null);
}

/** Returns the files to run, in the order of their names. `init` is a directory or one file. Throws `bad-option`. */
export function listInitFiles(init: string | null): readonly string[] {
  if (init === null) return [];
  try {
    const path = resolve(init);
    if (!statSync(path).isDirectory()) return [path];
    const names = readdirSync(path).filter(name => !name.startsWith('.'));
    // Docker's image would run these, so skipping them would silently leave the database incomplete.
    const unsupported = names.find(name => /\.(sh|sql\.(xz|zst))$/.test(name));
    if (unsupported !== undefined) throw new Error(`${unsupported} cannot be run, only .sql and .sql.gz files`);
    const sqlNames = names.filter(name => /\.sql(\.gz)?$/.test(name)).sort();
    if (sqlNames.length === 0) throw new Error(`${path} has no .sql or .sql.gz file`);
    return sqlNames.map(name => join(path, name));
  } catch (error) {
    throw new UnderstudyError('bad-option', { option: '--init', why: (error as Error).message, command: 'up' });
  }
}

interface CreationOptions {
  readonly progress: ProgressListener;
  readonly signal?: AbortSignal;
  readonly isTemporary: boolean | undefined;
}

/**
 * Creates the data of the first member, and copies it to `replicas` where possible. Leaves the server shut down, and
 * all files synced unless the cluster is temporary. Returns true if all replicas have a copy. Throws `init-failed` or
 * another UnderstudyError.
 */
export async function createInitialDatabase(
  spec: ServerSpec,
  replicas: readonly MemberPaths[],
  login: ApplicationLogin,
  files: readonly string[],
  { progress, isTemporary, signal = new AbortController().signal }: CreationOptions,
): Promise<boolean> {
  const runStep = async <T>(message: string, work: () => Promise<T>): Promise<T> => {
    const report = (state: 'begin' | 'progress' | 'done'): void =>
      progress({ kind: 'step', step: 'initdb', state, message });
    report('begin');
    const timer = setInterval(() => report('progress'), PROGRESS_INTERVAL_MS);
    const result = await work().finally(() => clearInterval(timer));
    report('done');
    return result;
  };
  const [user, database] = [pg.escapeIdentifier(login.user), pg.escapeIdentifier(login.database)];
  const statements = [
    ...(login.user === spec.credentials.superuserRole
      ? []
      : [`CREATE ROLE ${user} SUPERUSER LOGIN PASSWORD '${createScramVerifier(login.password)}'`]),
    ...(login.database === 'postgres' ? [] : [`CREATE DATABASE ${database} OWNER ${user}`]),
  ];
  try {
    await runStep(`creating the database ${login.database}`, () =>
      writeNewDataDirectory({ ...spec, signal }, spec.paths.dataDirectory, statements),
    );
    if (files.length > 0)
      await withLocalServer(spec, [], signal, async ({ host, port }, stopSignal) => {
        for (const file of files)
          await runStep(`running ${basename(file)}`, () => runInitFile(file, { host, port, ...login }, stopSignal));
      });
    const areCopied = await runStep('writing the data to disk', async () => {
      const copies = replicas.map(replica => copyStoppedServer(spec.account, spec.paths, replica, signal));
      const results = await Promise.all(copies);
      if (!isTemporary) await syncTree(dirname(spec.paths.memberDirectory));
      return results.every(isCopied => isCopied);
    });
    signal.throwIfAborted();
    return areCopied;
  } catch (error) {
    throw error instanceof UnderstudyError ? error : toUserError(error, {});
  }
}

/** Each file gets a session of its own, because a dump changes settings such as search_path. */
async function runInitFile(file: string, login: ScriptLogin, signal: AbortSignal): Promise<void> {
  signal.throwIfAborted();
  const source = Readable.from(readChunks(file), { objectMode: false, signal });
  const stream: Readable = file.endsWith('.gz') ? pipeline(source, createGunzip(), () => undefined) : source;
  // The reader gets the stream's error, even if it occurs before the first read.
  stream.on('error', () => undefined);
  const input = new ScriptInput(stream);
  let session: ScriptSession | undefined;
  const close = (): void => session?.connection.close();
  signal.addEventListener('abort', close);
  try {
    session = await ScriptSession.open(login, { onResult() {}, onCopyData() {}, onNotice() {} });
    await session.runScript(input, error => {
      throw error;
    });
    if (session.connection.isInTransaction) throw new Error('the file ends in a transaction that is not committed');
  } catch (error) {
    throw new UnderstudyError('init-failed', { file, line: input.lineNumber, why: formatScriptFailure(error) });
  } finally {
    signal.removeEventListener('abort', close);
    close();
    stream.destroy();
  }
}
