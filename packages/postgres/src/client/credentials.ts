// The roles that Understudy uses inside PostgreSQL, and their passwords.

import { createHmac } from 'node:crypto';
import { AGENT_ROLE } from '@understudy/core/cluster';

/** The generated passwords of a cluster. They are the same on all members, because roles are replicated. */
export interface Credentials {
  /**
   * The generated password of the superuser role for administrators. An administrator may have changed the role's
   * password since.
   */
  readonly superuser: string;
  /** The name of that superuser: `postgres`, unless `init --superuser` or the copied data has another. */
  readonly superuserRole: string;
  /** The password of `understudy_replication`. */
  readonly replication: string;
  /** The password of `understudy_router`. */
  readonly router: string;
  /**
   * The password that a standby cluster uses to stream from its source cluster. Defaults to the password of
   * `understudy_replication`.
   */
  readonly source?: string;
  /** The application's role and the database that it owns. Used only when a cluster is created. */
  readonly initialOwner?: Readonly<Record<'user' | 'password' | 'database', string>>;
  /**
   * The agent role's passwords from before or after a rotation of the secrets. Logins try these too, because a replica
   * may not have replayed the rotation yet.
   */
  readonly otherAgentPasswords?: readonly string[];
  /**
   * The passwords that the agent role had before the superuser's password was last rotated. They are used to detect an
   * outdated server: if the agent role there still has one of these passwords, that server has not received the current
   * `superuser` password either.
   */
  readonly agentPasswordsBeforeSuperuserRotation?: readonly string[];
}

/**
 * The name of the superuser in a cluster that Understudy created. The role is meant for administrators, and Understudy
 * does not depend on it.
 */
export const DEFAULT_SUPERUSER = 'postgres';
/** The names that a cluster's superuser gets, in this order, if the earlier ones belong to ordinary roles. */
export const SUPERUSER_NAMES: readonly string[] = [DEFAULT_SUPERUSER, 'understudy', 'understudy_admin'];
export { AGENT_ROLE };
/** The small database that agents connect to, so that changes to user databases cannot affect them. */
export const AGENT_DATABASE = 'understudy_agent';

/** A role and its password. */
export interface RoleCredentials {
  readonly user: string;
  readonly password: string;
  /**
   * True if the role is a superuser. The session then also overrides superuser-only settings, such as the libraries
   * that are preloaded for a role or database.
   */
  readonly isSuperuser?: boolean;
}

/**
 * Returns the agents' login. The password is derived from the superuser, replication and router passwords, so every
 * machine can compute it, even in a cluster created before the agent role existed. The superuser's password alone is
 * not enough to compute it.
 */
export function deriveAgentLogin({ superuser, replication, router }: Credentials): RoleCredentials {
  const password = createHmac('sha256', JSON.stringify([superuser, replication, router]))
    .update(AGENT_ROLE)
    .digest('hex');
  return { user: AGENT_ROLE, password };
}

/**
 * Returns the logins for superuser access to a member's server, in the order in which they are tried:
 *
 * 1. The agent role.
 * 2. The agent role without superuser-only session settings. Monitoring then still works if the role has lost
 *    SUPERUSER.
 * 3. The superuser role for administrators, for servers on which the agent role does not exist yet.
 * 4. The agent role with its passwords from before or after a rotation.
 */
export function superuserLoginWithFallbacks(
  credentials: Credentials,
): RoleCredentials & { readonly fallbacks: readonly RoleCredentials[] } {
  const agent = deriveAgentLogin(credentials);
  const humanSuperuser = { user: credentials.superuserRole, password: credentials.superuser, isSuperuser: true };
  const otherGenerationLogins = (credentials.otherAgentPasswords ?? []).map(password => ({
    ...agent,
    password,
    isSuperuser: true,
  }));
  return { ...agent, isSuperuser: true, fallbacks: [agent, humanSuperuser, ...otherGenerationLogins] };
}
