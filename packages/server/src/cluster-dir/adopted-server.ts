// Records which member of a single-machine cluster is an adopted server: a PostgreSQL server that the user already ran
// before `understudy adopt` built the cluster around it. Also protects that server from commands that delete or replace
// data. A release (`understudy release`) hands the server back to the user.

import { existsSync, readFileSync } from 'node:fs';
import { type MemberId, type PostgresSettings, UnderstudyError } from '@understudy/core/cluster';
import * as z from 'zod';
import { isAdopted } from '../postgres/config/adoption-record.ts';
import { writeFileDurably } from '../store/durable-file.ts';
import { type ClusterPaths, memberDirectory } from './paths.ts';

/** The user's existing server, around which `adopt` built a single-machine cluster. */
export interface AdoptedServer {
  readonly member: MemberId;
  readonly dataDirectory: string;
  /** The server's settings at adoption, which the other members inherit. */
  readonly settings: PostgresSettings;
}

const schema = z.object({ member: z.string(), dataDirectory: z.string(), settings: z.record(z.string(), z.string()) });

/**
 * Reads the record of the adopted server, which remains on disk after a release. Returns null if Understudy created all
 * servers of this cluster. Throws `state-corrupt`.
 */
export function readAdoptedServer({ adoptedServerFile: path }: ClusterPaths): AdoptedServer | null {
  if (!existsSync(path)) return null;
  try {
    return schema.parse(JSON.parse(readFileSync(path, 'utf8')));
  } catch (error) {
    throw new UnderstudyError('state-corrupt', { path, why: 'it cannot be read' }, { cause: error });
  }
}

/** Writes the record with mode 0600, because a setting such as archive_command may contain a password. */
export function writeAdoptedServer(paths: ClusterPaths, server: AdoptedServer): void {
  writeFileDurably(paths.adoptedServerFile, `${JSON.stringify(server, null, 2)}\n`, 0o600);
}

/** Returns true if the server's files are still set up for this cluster, and false after a release. */
export function isAdoptedServerStillManaged(paths: ClusterPaths, { member }: AdoptedServer): boolean {
  return isAdopted(memberDirectory(paths, member));
}

/**
 * Throws `adopted-server` if the cluster manages an adopted server. Called by commands that would replace the user's
 * data, or that would delete the replicas while the server's commits still wait for their acknowledgement.
 */
export function requireNoAdoptedServer(paths: ClusterPaths, command: string): void {
  const server = readAdoptedServer(paths);
  if (server !== null && isAdoptedServerStillManaged(paths, server))
    throw new UnderstudyError('adopted-server', { command, id: server.member, path: server.dataDirectory });
}

/**
 * Checks that a cluster with an adopted server may start. Throws `adoption-unfinished` if the adoption is incomplete,
 * and `server-returned` if the server has been released.
 */
export function requireCompleteAdoption(paths: ClusterPaths): void {
  const server = readAdoptedServer(paths);
  if (server === null) return;
  if (!existsSync(paths.state)) throw new UnderstudyError('adoption-unfinished', { path: server.dataDirectory });
  if (!isAdoptedServerStillManaged(paths, server))
    throw new UnderstudyError('server-returned', { path: server.dataDirectory });
}
