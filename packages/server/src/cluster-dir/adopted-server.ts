// Records which member of a single-machine cluster is the user's own adopted server, and protects that server from
// commands that delete or replace data.

import { existsSync, readFileSync } from 'node:fs';
import { type MemberId, type PostgresSettings, UnderstudyError } from '@understudy/core/cluster';
import * as z from 'zod';
import { isAdopted } from '../postgres/config/adoption-record.ts';
import { writeFileDurably } from '../store/durable-file.ts';
import { type ClusterPaths, memberDirectory } from './paths.ts';

/** The user's own server, around which `adopt` built a single-machine cluster. */
export interface AdoptedServer {
  readonly member: MemberId;
  readonly dataDirectory: string;
  /** The server's settings at adoption, which the other members inherit. */
  readonly settings: PostgresSettings;
}

const schema = z.object({ member: z.string(), dataDirectory: z.string(), settings: z.record(z.string(), z.string()) });

/**
 * Returns null if Understudy created all servers of this cluster. The file remains after a release. Throws
 * `state-corrupt`.
 */
export function readAdoptedServer({ adopted: path }: ClusterPaths): AdoptedServer | null {
  if (!existsSync(path)) return null;
  try {
    return schema.parse(JSON.parse(readFileSync(path, 'utf8')));
  } catch (error) {
    throw new UnderstudyError('state-corrupt', { path, why: 'it cannot be read' }, { cause: error });
  }
}

/** Writes the record with mode 0600, because a setting such as archive_command may contain a password. */
export function writeAdoptedServer(paths: ClusterPaths, server: AdoptedServer): void {
  writeFileDurably(paths.adopted, `${JSON.stringify(server, null, 2)}\n`, 0o600);
}

/** Returns true if the server's files are still set up for this cluster, and false after a release. */
export function isServerManaged(paths: ClusterPaths, { member }: AdoptedServer): boolean {
  return isAdopted(memberDirectory(paths, member));
}

/**
 * Throws `adopted-server` if the cluster manages an adopted server. Guards commands that would replace the user's data,
 * or leave the server waiting for deleted replicas.
 */
export function protectAdoptedServer(paths: ClusterPaths, command: string): void {
  const server = readAdoptedServer(paths);
  if (server !== null && isServerManaged(paths, server))
    throw new UnderstudyError('adopted-server', { command, id: server.member, path: server.dataDirectory });
}

/**
 * A cluster cannot start before its adoption is complete, or after its release. Throws `adoption-unfinished` or
 * `server-returned`.
 */
export function requireCompleteAdoption(paths: ClusterPaths): void {
  const server = readAdoptedServer(paths);
  if (server === null) return;
  if (!existsSync(paths.state)) throw new UnderstudyError('adoption-unfinished', { path: server.dataDirectory });
  if (!isServerManaged(paths, server)) throw new UnderstudyError('server-returned', { path: server.dataDirectory });
}
