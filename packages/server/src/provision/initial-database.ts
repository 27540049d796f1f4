// Creates the data directories of a new, empty cluster, with the application's role and database and what
// `fillInitialData` adds. This happens before the cluster has a state, so no client sees a half-initialized
// database, and no directory counts as a member's data until all are complete.

import { dirname, join, resolve } from 'node:path';
import { type PostgresSettings, type Settings, UnderstudyError } from '@understudy/core/cluster';
import { syncTree } from '@understudy/os';
import { readdirSync, rm, statSync } from '@understudy/os/fs';
import type { ServerSpec } from '@understudy/postgres/config';
import { copyStoppedServer, writeNewDataDirectory } from '@understudy/postgres/datadir';
import type { MemberPaths } from '@understudy/postgres/formats';
import { createScramVerifier } from '@understudy/postgres/instance';
import pg from 'pg';
import type { ProgressListener } from '../cluster-dir/progress.ts';
import { toUserError } from '../cluster-dir/user-errors.ts';
import { fillInitialData, type InitialContents } from './initial-contents.ts';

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
 * all files synced unless the cluster is temporary. Returns whether all replicas have a copy, and the settings that
 * the extensions need. Throws `init-failed` or another UnderstudyError.
 */
export async function createInitialDatabase(
  spec: ServerSpec,
  replicas: readonly MemberPaths[],
  contents: InitialContents,
  { progress, isTemporary, signal = new AbortController().signal }: CreationOptions,
): Promise<{ readonly areCopied: boolean; readonly settings: PostgresSettings }> {
  const { login, declared, files } = contents;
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
    ...(login.database === 'postgres' || declared?.databases.has(login.database)
      ? []
      : [`CREATE DATABASE ${database} OWNER ${user}`]),
  ];
  try {
    let settings: PostgresSettings = {};
    for (;;) {
      await runStep(`creating the database ${login.database}`, () =>
        writeNewDataDirectory({ ...spec, signal }, spec.paths.dataDirectory, statements),
      );
      if (files.length === 0 && declared === null) break;
      // Each attempt preloads more libraries, of which few are known.
      const needed = await fillInitialData(spec, settings, contents, runStep, signal);
      if (needed === null) break;
      settings = needed;
      const message = `beginning again, with the preloaded libraries ${needed['shared_preload_libraries']}`;
      await runStep(message, () => rm(spec.paths.dataDirectory, { recursive: true }));
    }
    const areCopied = await runStep('writing the data to disk', async () => {
      const copies = replicas.map(replica => copyStoppedServer(spec.account, spec.paths, replica, signal));
      const results = await Promise.all(copies);
      if (!isTemporary) await syncTree(dirname(spec.paths.memberDirectory));
      return results.every(isCopied => isCopied);
    });
    signal.throwIfAborted();
    return { areCopied, settings };
  } catch (error) {
    throw error instanceof UnderstudyError ? error : toUserError(error, {});
  }
}
