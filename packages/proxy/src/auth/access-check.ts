// Applies the cluster's access rules to a client that has sent its startup message. The errors have the wording and
// SQLSTATE of PostgreSQL's (ClientAuthentication in src/backend/libpq/auth.c), because drivers and people know them.

import type { Socket } from 'node:net';
import { TLSSocket } from 'node:tls';
import {
  type AccessRule,
  findAccessRule,
  MAX_NAME_BYTES,
  OWN_ROLES,
  usesRoleMembership,
} from '@understudy/core/cluster';
import { authUnavailableError, RouterFailure } from '@understudy/router';
import { isInNetwork } from './addresses.ts';

export type AuthenticationMethod = Exclude<AccessRule['method'], 'reject'>;

export interface LoginRequest {
  readonly socket: Socket;
  /** The client's normalized address, which a trusted load balancer may have supplied. */
  readonly host: string;
  readonly user: string;
  readonly database: string;
  readonly isPhysicalReplication: boolean;
}

export const accessDeniedError = (message: string, hint?: string): RouterFailure =>
  new RouterFailure({ severity: 'FATAL', code: '28000', message, ...(hint === undefined ? {} : { hint }) });

/**
 * Returns how the client must authenticate. For `cert`, the certificate has been checked. Throws RouterFailure if the
 * rules do not admit the client.
 *
 * @param rules Null if the cluster has none. Every role may then log in with SCRAM.
 */
export async function checkAccess(
  rules: readonly AccessRule[] | null,
  request: LoginRequest,
  lookupGroups: (user: string) => Promise<readonly string[]>,
): Promise<AuthenticationMethod> {
  const { socket, host, user, database, isPhysicalReplication } = request;
  if (rules === null || OWN_ROLES.includes(user)) return 'scram-sha-256';
  // The rules must see the same names as the server, which shortens long ones.
  if ([user, database].some(name => Buffer.byteLength(name) > MAX_NAME_BYTES))
    throw accessDeniedError(`the name of a role or database has at most ${MAX_NAME_BYTES} bytes`);
  const groups = usesRoleMembership(rules)
    ? await lookupGroups(user).catch((error: Error) => Promise.reject(authUnavailableError(error.message)))
    : [];
  const isEncrypted = socket instanceof TLSSocket;
  const isFrom = (network: string): boolean => isInNetwork(host, network);
  const rule = findAccessRule(rules, { user, database, isPhysicalReplication, isEncrypted, isFrom, groups });
  if (rule === null || rule.method === 'reject') {
    const target = isPhysicalReplication ? 'replication' : `database "${database}"`;
    const login = `host "${host}", user "${user}", ${target}, ${isEncrypted ? 'SSL encryption' : 'no encryption'}`;
    throw accessDeniedError(
      rule === null ? `no pg_hba.conf entry for ${login}` : `pg_hba.conf rejects connection for ${login}`,
      "`understudy config access get` shows the cluster's rules.",
    );
  }
  if (rule.clientCert !== null) checkCertificate(socket, rule.clientCert === 'verify-full' ? user : null);
  return rule.method;
}

function checkCertificate(socket: Socket, commonName: string | null): void {
  const subject = socket instanceof TLSSocket && socket.authorized ? socket.getPeerCertificate().subject : undefined;
  if (subject === undefined)
    throw accessDeniedError(
      'connection requires a valid client certificate',
      "It must be from an authority in the router's setting tls.clientCa.",
    );
  if (commonName !== null && subject.CN !== commonName)
    throw accessDeniedError(`certificate authentication failed for user "${commonName}"`);
}
