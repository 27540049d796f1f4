// Records which member of a single-machine cluster is an adopted server. An adopted server is a PostgreSQL server that
// the user was already running when `understudy cluster adopt` made it the primary of a new cluster. `understudy
// cluster release` hands the server back to the user. Until then, the checks in this file protect the server from
// commands that delete or replace data.

import { type MemberId, type PostgresSettings, UnderstudyError } from '@understudy/core/cluster';
import { isAccessible } from '@understudy/os';
import { existsSync, readFileSync } from '@understudy/os/fs';
import { isAdopted } from '@understudy/postgres/config';
import * as z from 'zod';
import { writeFileDurably } from '../store/durable-file.ts';
import { type ClusterPaths, memberDirectory } from './paths.ts';

/**
 * The user's existing PostgreSQL server, which `understudy cluster adopt` made the primary of a new single-machine
 * cluster.
 */
export interface AdoptedServer {
  readonly member: MemberId;
  readonly dataDirectory: string;
  /** The server's settings at the time of adoption. The other members inherit these settings. */
  readonly settings: PostgresSettings;
}

const schema = z.object({ member: z.string(), dataDirectory: z.string(), settings: z.record(z.string(), z.string()) });

/**
 * Reads the record of the adopted server. The record remains on disk even after `understudy cluster release`. Returns
 * null if Understudy created all servers of this cluster. Throws `state-corrupt`.
 */
export function readAdoptedServerFile({ adoptedServerFile: path }: ClusterPaths): AdoptedServer | null {
  if (!existsSync(path)) return null;
  try {
    return schema.parse(JSON.parse(readFileSync(path, 'utf8')));
  } catch (error) {
    throw new UnderstudyError('state-corrupt', { path, why: 'it cannot be read' }, { cause: error });
  }
}

/** Writes the record with mode 0600, because a setting such as archive_command may contain a password. */
export async function writeAdoptedServerFile(paths: ClusterPaths, server: AdoptedServer): Promise<void> {
  await writeFileDurably(paths.adoptedServerFile, `${JSON.stringify(server, null, 2)}\n`, 0o600);
}

/**
 * Returns true if the server's files are still set up for this cluster, and false after `understudy cluster release`
 * has handed the server back.
 */
export async function isAdoptedServerStillManaged(paths: ClusterPaths, { member }: AdoptedServer): Promise<boolean> {
  return await isAdopted(memberDirectory(paths, member));
}

/**
 * Throws `adopted-server` if the cluster manages an adopted server. This guards against commands that would replace or
 * delete the user's data, such as `restore`. It also guards against `destroy`, which would delete the synchronous
 * standbys and thus block commits on the adopted server.
 */
export async function requireNoManagedAdoptedServer(paths: ClusterPaths, command: string): Promise<void> {
  const server = readAdoptedServerFile(paths);
  if (server !== null && (await isAdoptedServerStillManaged(paths, server)))
    throw new UnderstudyError('adopted-server', { command, id: server.member, path: server.dataDirectory });
}

/**
 * Checks that a cluster with an adopted server may start. Throws `adoption-unfinished` if the adoption is incomplete,
 * and `server-returned` if `understudy cluster release` has handed the server back to the user.
 */
export async function requireAdoptedServerStartable(paths: ClusterPaths): Promise<void> {
  const server = readAdoptedServerFile(paths);
  if (server === null) return;
  if (!(await isAccessible(paths.state)))
    throw new UnderstudyError('adoption-unfinished', { path: server.dataDirectory });
  if (!(await isAdoptedServerStillManaged(paths, server)))
    throw new UnderstudyError('server-returned', { path: server.dataDirectory });
}
