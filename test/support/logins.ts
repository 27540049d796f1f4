// Tries logins from chosen addresses and with client certificates, for the tests of access rules.

import { writeFileSync } from 'node:fs';
import { Socket } from 'node:net';
import { join } from 'node:path';
import pg from 'pg';
import {
  type CertificateWithKey,
  createCertificateAuthority,
  issueRouterCertificate,
} from '../../packages/server/src/certificates/authority.ts';

export interface Login extends pg.ClientConfig {
  readonly port: number;
  /** The loopback address to connect from. Addresses other than 127.0.0.1 need Linux. */
  readonly from?: string;
  /** Sent before everything else. */
  readonly header?: string;
}

/** Returns the first value of the result, or the error's message. The default password is `pw`. */
export async function tryQuery(login: Login, sql = "SELECT 'admitted'"): Promise<string> {
  const socket = new Socket();
  const connect = socket.connect.bind(socket);
  socket.connect = (() => {
    connect({ host: '127.0.0.1', port: login.port, localAddress: login.from ?? '127.0.0.1' });
    if (login.header === undefined) return socket;
    // The first message goes with the header. If it arrived after a refusal, the client would see a reset instead.
    socket.cork();
    socket.write(login.header);
    socket.once('connect', () => setImmediate(() => socket.uncork()));
    return socket;
  }) as typeof socket.connect;
  const client = new pg.Client({ database: 'postgres', password: 'pw', ...login, stream: () => socket });
  client.on('error', () => undefined);
  try {
    await client.connect();
    return String((await client.query({ text: sql, rowMode: 'array' })).rows?.[0]?.[0]);
  } catch (error) {
    return (error as Error).message;
  } finally {
    await client.end();
  }
}

/** Creates an authority for clients in `directory`. Returns its path, and TLS options with a certificate for `role`. */
export async function createClientCertificate(
  directory: string,
  role: string,
): Promise<{ readonly clientCa: string; readonly ssl: CertificateWithKey & { rejectUnauthorized: false } }> {
  const authority = await createCertificateAuthority('clients', Date.now());
  const clientCa = join(directory, 'clients.crt');
  writeFileSync(clientCa, authority.cert);
  const certificate = await issueRouterCertificate(authority, [role], Date.now());
  return { clientCa, ssl: { ...certificate, rejectUnauthorized: false } };
}

/** Roles for each method. `app` is an indirect member of `all staff`. */
export const ROLES_SQL = `CREATE ROLE "all staff"; CREATE ROLE team IN ROLE "all staff";
  CREATE ROLE app LOGIN PASSWORD 'pw' IN ROLE team; CREATE ROLE outsider LOGIN PASSWORD 'pw'; CREATE ROLE svc LOGIN;
  SET password_encryption = md5; CREATE ROLE legacy LOGIN PASSWORD 'pw'; RESET password_encryption`;

export const RULES = `hostssl all svc all cert
host all legacy 127.0.0.2/32 md5
host all postgres all scram-sha-256
host all +"all staff" 127.0.0.3/32 reject
host all +"all staff" 127.0.0.2/31 scram-sha-256
`;
