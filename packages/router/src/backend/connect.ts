// Opens a socket to a server, and performs the steps of `BackendLogin` on it.

import { encodeStartupMessage, FRAME_HEADER_BYTES, ProtocolError, readFrameSize } from '@understudy/wire';
import { type AuthenticatedSocket, type BackendConnectOptions } from './connect-options.ts';
import { BackendLogin, LoginRefused } from './login.ts';
import { dialServer, readNextSocketChunk } from './socket.ts';
import { getRequiredChannelBinding, getSslMode, type LibpqTls, startBackendTls, TlsRefused } from './tls.ts';

/** No message of a login is nearly as large. */
const MAX_LOGIN_MESSAGE_BYTES = 1024 * 1024;

/** Resolves to a paused socket. Rejects with LoginRefused, TlsRefused, ProtocolError or the socket's error. */
export function logIn(options: BackendConnectOptions): Promise<AuthenticatedSocket> {
  const mode = getSslMode(options.tls, options.address);
  return tryBothTransports(mode, usesTls => logInOnce(options, usesTls));
}

/**
 * Calls `attempt` with or without TLS, as `sslmode` says. As in libpq, `allow` and `prefer` try the other way if the
 * handshake fails or pg_hba.conf has no entry for the first. If that has none either, the first error is thrown.
 */
export async function tryBothTransports<T>(
  mode: LibpqTls['mode'],
  attempt: (usesTls: boolean) => Promise<T>,
): Promise<T> {
  const startsWithTls = mode !== 'disable' && mode !== 'allow';
  const isWrongTransport = (error: unknown): boolean =>
    error instanceof TlsRefused || (error instanceof LoginRefused && error.fields.code === '28000');
  try {
    return await attempt(startsWithTls);
  } catch (first) {
    if ((mode !== 'allow' && mode !== 'prefer') || !isWrongTransport(first)) throw first;
    return await attempt(!startsWithTls).catch((second: unknown) =>
      Promise.reject(isWrongTransport(second) ? first : second),
    );
  }
}

async function logInOnce(options: BackendConnectOptions, usesTls: boolean): Promise<AuthenticatedSocket> {
  const plainSocket = dialServer(options.address, options.credential);
  const onTimeout = (): void => void plainSocket.destroy(new Error('the server did not answer the login in time'));
  const onAbort = (): void => void plainSocket.destroy(new Error('the topology has changed'));
  const timer = setTimeout(onTimeout, options.timeoutMs);
  options.signal?.addEventListener('abort', onAbort);
  try {
    const socket = await startBackendTls(plainSocket, usesTls ? options.tls : null, options.address);
    // An error also ends the input, and is thrown there.
    socket.on('error', () => undefined).write(encodeStartupMessage(options.parameters));
    const login = new BackendLogin(options.credential, getRequiredChannelBinding(socket, options.tls, options.address));
    for (let input: Buffer = Buffer.alloc(0); ;) {
      const size = input.length < FRAME_HEADER_BYTES ? FRAME_HEADER_BYTES : readFrameSize(input, 0);
      if (size > MAX_LOGIN_MESSAGE_BYTES) throw new ProtocolError(`a message of ${size} bytes during the login`);
      if (input.length < size) {
        const chunk = await readNextSocketChunk(socket);
        if (chunk === null)
          throw plainSocket.errored ?? socket.errored ?? new Error('the server closed the connection');
        input = Buffer.concat([input, chunk]);
        continue;
      }
      const step = login.handleMessage(input.readUInt8(0), input.subarray(0, size));
      input = input.subarray(size);
      if (step.kind === 'send') socket.write(step.bytes);
      if (step.kind !== 'ready') continue;
      if (input.length > 0) socket.unshift(input);
      return { socket, parameters: login.parameters, key: login.cancelKey, salt: login.salt };
    }
  } catch (error) {
    plainSocket.destroy();
    throw error;
  } finally {
    clearTimeout(timer);
    options.signal?.removeEventListener('abort', onAbort);
  }
}
