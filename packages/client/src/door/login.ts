import type { EventEmitter } from 'node:events';
import type { Socket } from 'node:net';
import type { Connector } from '@understudy/router/servers/open-request';
import { LoginRefused } from '@understudy/router/servers/server-login';
import type { ErrorFields } from '@understudy/wire';
import pg from 'pg';

/** The parts of a pg client that its types leave out. All of them have been there since pg 8.0. */
interface Inside {
  readonly connection: EventEmitter & { readonly stream: Socket };
  readonly processID: number;
  readonly secretKey: number;
}

/** What the router's connections are told by name; all else that they need is set once they are there. */
const KNOWN_TO_PG: ReadonlySet<string> = new Set(['user', 'database', 'application_name', 'client_encoding']);

/** What ALTER ROLE or ALTER DATABASE … SET asks of the router for whoever logs in like this; undefined: nobody has logged in yet. */
export interface LoginWish {
  continuity: string | null | undefined;
}

const ASK_WISH = "SELECT pg_catalog.current_setting('understudy.continuity', true) AS continuity";

/**
 * Connects and logs in as pg does, with all that it knows of: passwords of every kind, functions that give them, TLS, sockets, the environment. Then the router
 * has the connection. `sockets`: those that are open; `wish`: learned by the first login.
 */
export function loginByPg(base: pg.ClientConfig, sockets: Set<Socket>, wish: LoginWish): Connector {
  return async ({ address: { host, port }, parameters, timeoutMs, signal }) => {
    const name = parameters.get('application_name');
    const client = new pg.Client({ ...base, ...(name ? { application_name: name } : {}), host, port, connectionTimeoutMillis: timeoutMs });
    const { connection } = client as unknown as Inside;
    // One character a byte, as the router reads them itself.
    const told = new Map<string, string>();
    connection.on('parameterStatus', ({ parameterName, parameterValue }: Record<string, string>) =>
      told.set(parameterName as string, Buffer.from(parameterValue as string).toString('latin1')),
    );
    // How the connection ends is the router's business.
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
    // It is no reason for a process to live on: that is what the application's clients are.
    stream.unref();
    sockets.add(stream);
    stream.once('close', () => sockets.delete(stream));
    const { processID, secretKey } = client as unknown as Inside;
    const secret = Buffer.alloc(4);
    secret.writeInt32BE(secretKey);
    return { socket: stream, parameters: told, key: { processId: processID, secret } };
  };
}

/** What waiting may mend stays as it is. Anything else is an answer about the login, be it the server's or pg's own; its cause is what pg tells. */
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
