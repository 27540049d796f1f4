// Records how a backend connection ended. After a connection is lost, the router uses this record to decide whether a
// transaction may have committed, and whether only one session or the whole server went down.

import type { Socket } from 'node:net';
import { readErrorFields } from '@understudy/wire';

/**
 * The path between the router and a backend. On a `relayed` path (a proxy or NAT in between), the connection can end
 * while the backend is still running and has sent more output.
 */
export type BackendNetworkPath = 'same-machine' | 'direct' | 'relayed';

/**
 * Records which side closed a connection, whether the server gave a reason, and whether all of the backend's output was
 * read. Together these facts can prove that the backend did not commit; see {@link receivedAllOutput}.
 */
export class CloseReason {
  /** The network path to the backend, or null if it has not been determined yet. */
  #networkPath: BackendNetworkPath | null;
  /** The error that ended the connection, or null while the connection is open. */
  #error: Error | null = null;
  /** The FATAL ErrorResponse with which the server ended the session, if any. */
  #fatalError: Buffer | null = null;
  /** True if the server reported that another backend has crashed. */
  #receivedCrashNotice = false;
  /** True if the router destroyed the connection. */
  #closedByRouter = false;
  /**
   * How the input from the server ended, or null while unknown.
   *
   * - `ended`: the peer closed the connection in an orderly way, and everything that the peer sent was read.
   * - `reset`: the peer reset the connection, and everything that arrived before the reset was read.
   */
  #endOfInput: 'ended' | 'reset' | null = null;

  constructor(networkPath: BackendNetworkPath | null) {
    this.#networkPath = networkPath;
  }

  get isOnSameMachine(): boolean {
    return this.#networkPath === 'same-machine';
  }

  get error(): Error | null {
    return this.#error;
  }

  get fatalError(): Buffer | null {
    return this.#fatalError;
  }

  recordNetworkPath(path: BackendNetworkPath): void {
    this.#networkPath ??= path;
  }

  /** Keeps a copy of the ErrorResponse if it is FATAL. */
  recordErrorResponse(frame: Buffer): void {
    if (frame.includes('\0VFATAL\0')) this.#fatalError = Buffer.from(frame);
  }

  recordCrashNotice(): void {
    this.#receivedCrashNotice = true;
  }

  recordDestroy(): void {
    this.#closedByRouter = true;
  }

  recordClose(error: Error): void {
    this.#error ??= error;
  }

  /** True if the server closed the connection without sending a reason. */
  get closedWithoutMessage(): boolean {
    return this.#error !== null && this.#fatalError === null && !this.#receivedCrashNotice && !this.#closedByRouter;
  }

  /** True if the backend reported that the postmaster has died. */
  get reportedPostmasterDeath(): boolean {
    return this.#fatalError !== null && POSTMASTER_DEATH_ROUTINE_PATTERN.test(this.#fatalError.toString('latin1'));
  }

  /**
   * True if the backend has exited and all its output was read. The router queries a transaction's ID just before
   * COMMIT, so a backend always sends the ID before it commits. If all output was read and no ID arrived, the
   * transaction did not commit.
   */
  get receivedAllOutput(): boolean {
    if (this.#error === null || this.#closedByRouter) return false;
    // On the same machine no data is in transit, so everything that fitted the TCP window has arrived.
    if (this.isOnSameMachine) return this.#endOfInput !== null;
    return this.#networkPath === 'direct' && this.#endOfInput === 'ended';
  }

  /** Records that the peer closed the connection in an orderly way. */
  recordEof(): void {
    this.#endOfInput = 'ended';
  }

  recordSocketError(error: NodeJS.ErrnoException, socket: Socket): void {
    // The backend may outlive a timeout.
    if (error.code === 'ETIMEDOUT') return;
    // After a failed write, or while the socket is paused, received data may have been discarded unread.
    if (error.syscall === 'read' && isReadBufferDrained(socket)) this.#endOfInput ??= 'reset';
  }

  /**
   * Records the connection as reset. On the same machine, the output received so far then counts as complete. Call this
   * only if the server can no longer commit anything that the cluster would keep.
   */
  treatAsConnectionReset(): void {
    this.#endOfInput = 'reset';
  }
}

/** True if no received data is waiting to be read. Data can be waiting while a slow client applies backpressure. */
export const isReadBufferDrained = (socket: Socket): boolean => !socket.isPaused() && socket.readableLength === 0;

/** SQLSTATEs of idle_session_timeout, idle_in_transaction_session_timeout and transaction_timeout. */
const SESSION_TIMEOUT_CODES: ReadonlySet<string> = new Set(['57P05', '25P03', '25P04']);
/** The SQLSTATE that the server sends both for pg_terminate_backend and for a shutdown of the whole server. */
const ADMIN_SHUTDOWN = '57P01';
/**
 * Matches the routine field of the error that a backend raises when it finds that the postmaster has died
 * (be-secure.c). Unlike the message text, the routine name is not localized.
 */
const POSTMASTER_DEATH_ROUTINE_PATTERN = /Rsecure_(?:read|write)\0/;

/**
 * Classifies a FATAL ErrorResponse by what it terminates: only this `session`, the whole `server`, or
 * `session-or-server` if the error does not show which.
 */
export function classifyFatalError(fatalError: Buffer): 'session' | 'server' | 'session-or-server' {
  const { code } = readErrorFields(fatalError);
  if (SESSION_TIMEOUT_CODES.has(code)) return 'session';
  // For `session-or-server`, the caller asks the server whether it is still running. The postmaster's death shows in
  // the error itself.
  return code === ADMIN_SHUTDOWN && !POSTMASTER_DEATH_ROUTINE_PATTERN.test(fatalError.toString('latin1'))
    ? 'session-or-server'
    : 'server';
}
