// Opens the in-process router's backend connections. pg performs the connection and authentication, and the router then takes over the socket.

import type { EventEmitter } from 'node:events';
import type { Socket } from 'node:net';
import type { Connector } from '@understudy/router/servers/open-request';
import { LoginRefused } from '@understudy/router/servers/server-login';
import type { ErrorFields } from '@understudy/wire';
import pg from 'pg';

/** Members of a pg client that its type definitions omit. All of them exist since pg 8.0. */
interface Inside {
  readonly connection: EventEmitter & { readonly stream: Socket };
  readonly processID: number;
  readonly secretKey: number;
}

/** Parameters that pg sends in the startup message. All others are set after the login. */
const KNOWN_TO_PG: ReadonlySet<string> = new Set(['user', 'database', 'application_name', 'client_encoding']);

/** Router settings that the login inherits from ALTER ROLE … SET or ALTER DATABASE … SET. A value is undefined until the first login. */
export interface LoginWish {
  continuity: string | null | undefined;
}

const ASK_WISH = "SELECT pg_catalog.current_setting('understudy.continuity', true) AS continuity";

/**
 * Returns a connector that logs in through pg, and so supports all that pg does: every password method, password callbacks, TLS, Unix sockets and environment variables.
 *
 * @param sockets Kept up to date with the open sockets.
 * @param loginSettings Filled in by the first login.
 */
export function loginByPg(base: pg.ClientConfig, sockets: Set<Socket>, wish: LoginWish): Connector {
  return async ({ address: { host, port }, parameters, timeoutMs, signal }) => {
    const name = parameters.get('application_name');
    const client = new pg.Client({ ...base, ...(name ? { application_name: name } : {}), host, port, connectionTimeoutMillis: timeoutMs });
    const { connection } = client as unknown as Inside;
    // Values are stored as latin1 (one character per byte), as on connections that the router opens itself.
    const told = new Map<string, string>();
    connection.on('parameterStatus', ({ parameterName, parameterValue }: Record<string, string>) =>
      told.set(parameterName as string, Buffer.from(parameterValue as string).toString('latin1')),
    );
    // The router handles connection errors.
    client.on('error', () => undefined);
    const abandon = (): void => void connection.stream.destroy(new Error('Connection terminated'));
    signal?.addEventListener('abort', abandon);
    try {
      await client.connect();
      if (wish.continuity === undefined) wish.continuity = (await client.query<LoginWish>(ASK_WISH)).rows[0]?.continuity ?? null;
      const settings = [...parameters].filter(([parameter]) => !KNOWN_TO_PG.has(parameter));
      for (const setting of settings) await client.query('SELECT pg_catalog.set_config($1, $2, false)', setting);
    } catch (error) {
      connection.stream.destroy();
      throw refusal(error as Error);
    } finally {
      signal?.removeEventListener('abort', abandon);
    }
    const { stream } = connection;
    stream.removeAllListeners('data');
    // Backend connections must not keep the process alive. Only the application's clients do.
    stream.unref();
    sockets.add(stream);
    stream.once('close', () => sockets.delete(stream));
    const { processID, secretKey } = client as unknown as Inside;
    const secret = Buffer.alloc(4);
    secret.writeInt32BE(secretKey);
    return { socket: stream, parameters: told, key: { processId: processID, secret } };
  };
}

/** Returns network errors and timeouts unchanged, because a retry may fix them. Wraps any other error, from the server or from pg, in LoginRefused with pg's error as its `cause`. */
function refusal(error: Error & { readonly code?: string }): Error {
  if (/^E[A-Z]+$/.test(error.code ?? '') || /^(?:Connection terminated|timeout)/.test(error.message)) return error;
  return Object.assign(new LoginRefused(fieldsOf(error)), { cause: error });
}

function fieldsOf(error: Error): ErrorFields {
  const { severity = 'FATAL', code = '28000', detail, hint } = error instanceof pg.DatabaseError ? error : {};
  return {
    severity: severity as ErrorFields['severity'],
    code,
    message: error.message,
    ...(detail === undefined ? {} : { detail }),
    ...(hint === undefined ? {} : { hint }),
  };
}
