// Applies the cluster's access rules to a client that has sent its startup message. The errors have the wording and
// SQLSTATE of PostgreSQL's (ClientAuthentication in src/backend/libpq/auth.c), because drivers and people know them.

import type { Socket } from 'node:net';
import { TLSSocket } from 'node:tls';
import { type AccessRule, findAccessRule, OWN_ROLES, usesRoleMembership } from '@understudy/core/cluster';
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
  /** True if the router presents its machine's certificate to the servers. */
  readonly hasMachineTls: boolean;
}

export const accessDeniedError = (message: string, hint?: string): RouterFailure =>
  new RouterFailure({ severity: 'FATAL', code: '28000', message, ...(hint === undefined ? {} : { hint }) });

/**
 * Returns how the client must authenticate. For `cert`, the certificate has been checked. Throws RouterFailure if the
 * rules do not admit the client.
 *
 * @param rules Null if the cluster has none. Every role but Understudy's own may then log in with SCRAM.
 */
export async function checkAccess(
  rules: readonly AccessRule[] | null,
  request: LoginRequest,
  lookupGroups: (user: string) => Promise<readonly string[]>,
): Promise<AuthenticationMethod> {
  const { socket, host, user, database, isPhysicalReplication } = request;
  // The members ask for a machine's certificate in these cases, and would take the router's for the client's.
  if (OWN_ROLES.includes(user))
    throw accessDeniedError(
      `role "${user}" belongs to Understudy, and cannot log in through the router`,
      'Connect to a member.',
    );
  if (rules === null && isPhysicalReplication && request.hasMachineTls)
    throw accessDeniedError(
      'physical replication through the router needs an access rule',
      'Add a rule for the database `replication` with `understudy config access set`.',
    );
  if (rules === null) return 'scram-sha-256';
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
