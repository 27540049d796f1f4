// Options for opening a backend connection, including a hook that lets the client library log in with the `pg` driver.

import type { Socket } from 'node:net';
import type { BackendCancelKey } from '@understudy/wire';
import { type ScramSaltAndIterations } from '@understudy/wire';
import type { BackendCredential } from './login.ts';
import type { ServerAddress } from './socket.ts';
import type { BackendTls } from './tls.ts';

/** A socket on which a login has completed, with the parameters and cancel key that the server sent. */
export interface AuthenticatedSocket {
  readonly socket: Socket;
  readonly parameters: ReadonlyMap<string, string>;
  readonly key: BackendCancelKey | null;
  /** The salt of the role's stored SCRAM verifier, if the server has sent it. */
  readonly salt?: ScramSaltAndIterations | null;
}

/**
 * A custom way to connect and log in. Rejects with LoginRefused or a network error. The connector must not read any
 * data that follows the server's first ReadyForQuery, because the caller reads that data from the returned socket.
 */
export type BackendConnector = (
  request: Pick<BackendConnectOptions, 'address' | 'parameters' | 'timeoutMs' | 'signal'>,
) => Promise<AuthenticatedSocket>;

export interface BackendConnectOptions {
  readonly address: ServerAddress;
  /** The ID of the server in the topology. */
  readonly member: string;
  readonly role: 'primary' | 'replica';
  /** The term in which the connection is opened. The term is a number that increases with each change of primary. */
  readonly term: number;
  /** The parameters of the startup message. */
  readonly parameters: ReadonlyMap<string, string>;
  readonly credential: BackendCredential;
  /** Null for an unencrypted connection. */
  readonly tls: BackendTls | null;
  /** If set, replaces the built-in login, and `credential` and `tls` are ignored. */
  readonly connect?: BackendConnector | null;
  readonly timeoutMs: number;
  /** Aborts the connection attempt, so that a hung server cannot block work that could run on another server. */
  readonly signal?: AbortSignal;
}
