// The roles that Understudy uses inside PostgreSQL, and their passwords.

import { createHmac } from 'node:crypto';
import { AGENT_ROLE } from '@understudy/core/cluster';

/** The generated passwords of a cluster. They are the same on all members, because roles are replicated. */
export interface Credentials {
  /** The generated password of the superuser that people log in as. They may have changed the password since. */
  readonly superuser: string;
  /** The name of that superuser: `postgres`, or possibly another name in an adopted cluster. */
  readonly superuserRole: string;
  /** The password of `understudy_replication`. */
  readonly replication: string;
  /** The password of `understudy_router`. */
  readonly router: string;
  /**
   * The password of the role that a standby cluster uses to stream from its source. Defaults to that of
   * `understudy_replication`.
   */
  readonly source?: string;
  /**
   * The agent role's passwords from before or after a password rotation. They are tried too, because a replica may not
   * have replayed the rotation yet.
   */
  readonly otherAgentPasswords?: readonly string[];
  /**
   * The agent role's passwords from before the superuser's password was last rotated. If a server's agent role still
   * has one of them, the password in `superuser` has not been set on that server yet.
   */
  readonly agentPasswordsBeforeSuperuser?: readonly string[];
}

/** The superuser of a cluster that Understudy created. It is meant for people, and Understudy does not depend on it. */
export const DEFAULT_SUPERUSER = 'postgres';
export const ROUTER_ROLE = 'understudy_router';
export { AGENT_ROLE };
/** The small database that agents connect to, so that changes to user databases cannot affect them. */
export const AGENT_DATABASE = 'understudy_agent';

/** A role and its password. */
export interface Login {
  readonly user: string;
  readonly password: string;
  /**
   * True for a superuser, whose session can also override the preloaded libraries that are set for roles and databases.
   */
  readonly isSuperuser?: boolean;
}

/**
 * Returns the agents' login. Its password is derived from the three other passwords, so every machine can compute it,
 * even in a cluster created before the role existed. Knowing only the human superuser's password does not reveal it.
 */
export function agentLogin({ superuser, replication, router }: Credentials): Login {
  const password = createHmac('sha256', JSON.stringify([superuser, replication, router]))
    .update(AGENT_ROLE)
    .digest('hex');
  return { user: AGENT_ROLE, password };
}

/**
 * Returns the logins for superuser access to a member's server, in the order in which they are tried:
 *
 * 1. The agent role.
 * 2. The agent role without superuser-only session settings, which is enough for monitoring if it has lost SUPERUSER.
 * 3. The superuser that people log in as, for servers on which the agent role does not exist yet.
 * 4. The agent role with its passwords from before or after a rotation.
 */
export function superuserLogin(credentials: Credentials): Login & { readonly fallbacks: readonly Login[] } {
  const agent = agentLogin(credentials);
  const humanSuperuser = { user: credentials.superuserRole, password: credentials.superuser, isSuperuser: true };
  const otherGenerationLogins = (credentials.otherAgentPasswords ?? []).map(password => ({
    ...agent,
    password,
    isSuperuser: true,
  }));
  return { ...agent, isSuperuser: true, fallbacks: [agent, humanSuperuser, ...otherGenerationLogins] };
}
