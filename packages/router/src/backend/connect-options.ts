// Options for opening a backend connection.

import type { Socket } from 'node:net';
import type { BackendCancelKey, ScramSaltAndIterations } from '@understudy/wire';
import type { BackendCredential } from './login.ts';
import type { ServerAddress } from './socket.ts';
import type { BackendTls } from './tls.ts';

/** A socket on which a login has completed, with the parameters and cancel key that the server sent. */
export interface AuthenticatedSocket {
  readonly socket: Socket;
  readonly parameters: ReadonlyMap<string, string>;
  readonly key: BackendCancelKey | null;
  /** The salt of the role's stored SCRAM verifier, if the server has sent it. */
  readonly salt: ScramSaltAndIterations | null;
}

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
  readonly timeoutMs: number;
  /** Aborts the connection attempt, so that a hung server cannot block work that could run on another server. */
  readonly signal?: AbortSignal;
}
