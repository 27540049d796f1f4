// Applies the cluster's access rules to a client that has sent its startup message.

import type { Socket } from 'node:net';
import { TLSSocket } from 'node:tls';
import {
  type AccessRule,
  excludesPrivilegedRole,
  findAccessRule,
  mayLogInAs,
  OWN_ROLES,
  usesRoleMembership,
} from '@understudy/core/cluster';
import { isInNetwork } from '@understudy/os';
import { authUnavailableError } from '@understudy/router';
import { accessDeniedError, authenticationFailedError } from './login-errors.ts';
import type { RoleMembership } from './verifier-store.ts';

export interface LoginRequest {
  readonly socket: Socket;
  /** The client's normalized address, which a trusted load balancer may have supplied. */
  readonly host: string;
  readonly isUnixSocket: boolean;
  /** True if the connection has not crossed a network, neither before nor after a load balancer. */
  readonly isOnThisMachine: boolean;
  readonly user: string;
  readonly database: string;
  readonly isPhysicalReplication: boolean;
  /** True if the router presents its machine's certificate to the servers. */
  readonly hasMachineTls: boolean;
}

/** What the rules demand of a client, and what is known of it so far. */
export interface AccessDecision {
  /** Null if the cluster has no rules. */
  readonly rule: AccessRule | null;
  /** The roles of which the client's role is a member, if a rule depends on them. */
  readonly groups: readonly string[];
  /** The common name of the client's certificate, if the rule has checked it. */
  readonly certificateName: string | null;
}

const WITHOUT_RULES: AccessDecision = { rule: null, groups: [], certificateName: null };

/**
 * Returns how the client must authenticate. For `cert`, the certificate has been checked. Throws RouterFailure if the
 * rules do not admit the client.
 *
 * @param rules Null if the cluster has none. Every role but Understudy's own may then log in with SCRAM.
 */
export async function checkAccess(
  rules: readonly AccessRule[] | null,
  request: LoginRequest,
  lookupGroups: (user: string) => Promise<RoleMembership>,
): Promise<AccessDecision> {
  const { socket, host, user, database, isPhysicalReplication, isUnixSocket } = request;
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
  if (rules === null) return WITHOUT_RULES;
  const { groups, isPrivileged } = usesRoleMembership(rules)
    ? await lookupGroups(user).catch((error: Error) => Promise.reject(authUnavailableError(error.message)))
    : { groups: [], isPrivileged: false };
  const isEncrypted = socket instanceof TLSSocket;
  const isFrom = (network: string): boolean => isInNetwork(host, network);
  const rule = findAccessRule(rules, {
    user,
    database,
    isPhysicalReplication,
    isEncrypted,
    isUnixSocket,
    isFrom,
    groups,
  });
  if (rule === null || rule.method === 'reject') {
    const target = isPhysicalReplication ? 'replication' : `database "${database}"`;
    const login = `host "${isUnixSocket && rules.some(({ type }) => type === 'local') ? '[local]' : host}", user "${user}", ${target}, ${isEncrypted ? 'SSL encryption' : 'no encryption'}`;
    throw accessDeniedError(
      rule === null ? `no pg_hba.conf entry for ${login}` : `pg_hba.conf rejects connection for ${login}`,
      "`understudy config access get` shows the cluster's rules.",
    );
  }
  // This precedes the request for a password, or the directory would get the superuser's.
  if (isPrivileged && excludesPrivilegedRole(rule, user))
    throw accessDeniedError(
      `role "${user}" is privileged, so only a rule that names it can admit it with ${rule.map ? 'a map' : rule.method}`,
      'Put a rule with its name before the one that has `all` or a group.',
    );
  if ((rule.ldap ?? rule.oauth) !== undefined && !isEncrypted && !request.isOnThisMachine)
    throw accessDeniedError(
      `the method ${rule.method} needs TLS, because the client would send its secret in clear text`,
      'Connect with sslmode=verify-full.',
    );
  const certificateName = rule.clientCert === null ? null : readCertificateName(socket);
  if (rule.clientCert !== 'verify-full') return { rule, groups, certificateName: null };
  if (certificateName === null || !mayLogInAs(rule.map, certificateName, { user, groups }))
    throw authenticationFailedError('certificate', user, `its common name is ${certificateName}`);
  return { rule, groups, certificateName };
}

/** Returns the certificate's common name, or null if it has none or several. */
function readCertificateName(socket: Socket): string | null {
  const subject = socket instanceof TLSSocket && socket.authorized ? socket.getPeerCertificate().subject : undefined;
  if (subject === undefined)
    throw accessDeniedError(
      'connection requires a valid client certificate',
      "It must be from an authority in the router's setting tls.clientCa.",
    );
  return typeof subject.CN === 'string' ? subject.CN : null;
}
