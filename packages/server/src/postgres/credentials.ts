import { createHmac } from 'node:crypto';
import { AGENT_ROLE } from '@understudy/core/cluster';

/** The generated passwords of a cluster. The same on all members, since they lie in the database that they share. */
export interface Credentials {
  /** Of the superuser that was made for people, as it was generated: they may have changed it. */
  readonly superuser: string;
  /** Its name: `postgres`, or another one in a cluster that Understudy has adopted. */
  readonly superuserRole: string;
  /** Of `understudy_replication`. */
  readonly replication: string;
  /** Of `understudy_router`. */
  readonly router: string;
  /** Of the role that streams from the source of a standby cluster; absent: that of `understudy_replication`. */
  readonly source?: string;
  /** Of the agents' role in other generations of the secrets: a server may not have replayed a rotation yet. */
  readonly otherAgentPasswords?: readonly string[];
  /** Those of them from before the superuser's password was rotated: a server that still has one has yet to get `superuser`. */
  readonly agentPasswordsBeforeSuperuser?: readonly string[];
}

/** The superuser of a cluster that Understudy made: it belongs to people, and nothing of Understudy's rests on it. */
export const SUPERUSER = 'postgres';
export const ROUTER_ROLE = 'understudy_router';
export { AGENT_ROLE };
/** The small database that agents log in to. What people do to databases of their own does not concern it. */
export const OWN_DATABASE = 'understudy_agent';

/** Somebody who may log in. */
export interface Login {
  readonly user: string;
  readonly password: string;
  /** It is a superuser: what roles and databases have set to be loaded into a session is kept out of its own. */
  readonly isSuperuser?: boolean;
}

/**
 * The agents' own login. Its password follows from all the others, so that every machine of a cluster, also of one that was made before there was this role, has it
 * without being told; and whoever knows only that of a person's role does not.
 */
export function agentLogin({ superuser, replication, router }: Credentials): Login {
  const password = createHmac('sha256', JSON.stringify([superuser, replication, router]))
    .update(AGENT_ROLE)
    .digest('hex');
  return { user: AGENT_ROLE, password };
}

/**
 * How a member's server is asked as superuser: by the agents' own login, which sees enough even when somebody has taken its rights away, and by that of people where there is none yet.
 */
export function asSuperuser(credentials: Credentials): Login & { readonly instead: readonly Login[] } {
  const agent = agentLogin(credentials);
  const people = { user: credentials.superuserRole, password: credentials.superuser, isSuperuser: true };
  const others = (credentials.otherAgentPasswords ?? []).map(password => ({ ...agent, password, isSuperuser: true }));
  return { ...agent, isSuperuser: true, instead: [agent, people, ...others] };
}
