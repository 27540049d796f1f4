// Keeps a member from trusting routers for superusers and replication roles under a rule with `all` or a group. No line
// of pg_hba.conf can match a role by its attributes, so each such role gets lines of its own.

import {
  type AccessRule,
  excludesPrivilegedRole,
  excludesPrivilegedRoles,
  IS_PRIVILEGED_ROLE_SQL,
  matchesRole,
  OWN_ROLES,
} from '@understudy/core/cluster';
import { rejectRest } from './login-sets.ts';

/** Each privileged role, with itself and the roles of which it is a direct or indirect member. */
export type PrivilegedRoles = readonly { readonly user: string; readonly groups: readonly string[] }[];

/** An agent that wrote the lines of many more roles would miss its lease. */
export const MAX_PRIVILEGED_ROLES = 200;

/** Returns {@link PrivilegedRoles} as JSON in the column `roles`. Understudy's own roles have their lines already. */
export const PRIVILEGED_ROLES_SQL: string = `WITH RECURSIVE privileged(oid) AS (
    SELECT r.oid FROM pg_catalog.pg_roles r WHERE ${IS_PRIVILEGED_ROLE_SQL}
    UNION SELECT m.member FROM pg_catalog.pg_auth_members m JOIN privileged p ON m.roleid = p.oid
  ), groups(member, oid) AS (
    SELECT oid, oid FROM privileged
    UNION SELECT g.member, m.roleid FROM pg_catalog.pg_auth_members m JOIN groups g ON m.member = g.oid
  ), roles AS (
    SELECT pg_catalog.pg_get_userbyid(member) AS user,
      pg_catalog.array_agg(pg_catalog.pg_get_userbyid(oid) ORDER BY oid) AS groups
    FROM groups GROUP BY member
  ) SELECT COALESCE(pg_catalog.json_agg(roles ORDER BY roles.user), '[]') AS roles FROM roles
  WHERE roles.user NOT LIKE 'pg\\_%' AND roles.user <> ALL ('{${OWN_ROLES}}')`;

/** From PostgreSQL 16 on, a name that begins with a slash is a regular expression, even in quotes. */
const canBeWritten = (name: string): boolean => !/^\/|[\p{Cc}\uFFFD]/u.test(name);

/** True if lines can be written for all these roles. */
export const canExclude = (roles: PrivilegedRoles): boolean =>
  roles.length <= MAX_PRIVILEGED_ROLES && roles.every(({ user }) => canBeWritten(user));

/**
 * Returns lists of rules that each end with {@link rejectRest}: one for each privileged role, if a rule excludes them, and
 * then one for all other roles. While the privileged roles are not known, such a rule admits only the roles that it names.
 */
export function splitByPrivilege(
  rules: readonly AccessRule[],
  privileged: PrivilegedRoles | null,
): readonly (readonly AccessRule[])[] {
  if (!rules.some(excludesPrivilegedRoles)) return [[...rules, rejectRest()]];
  if (privileged === null || !canExclude(privileged)) {
    const narrow = (rule: AccessRule): readonly AccessRule[] => [
      { ...rule, roles: rule.roles.filter(({ kind }) => kind === 'name') },
      { ...rule, method: 'reject' },
    ];
    return [[...rules.flatMap(rule => (excludesPrivilegedRoles(rule) ? narrow(rule) : rule)), rejectRest()]];
  }
  const ownLists = privileged.map(role => {
    const matching = rules.filter(({ roles }) => roles.some(entry => matchesRole(entry, role)));
    const self = { kind: 'name', name: role.user } as const;
    const groups = role.groups.filter(canBeWritten).map(name => ({ kind: 'name', name }) as const);
    const own = matching.map(rule => ({
      ...rule,
      databases: rule.databases.flatMap(entry => (entry.kind === 'samerole' ? groups : entry)),
      roles: [self],
      method: excludesPrivilegedRole(rule, role.user) ? 'reject' : rule.method,
    }));
    return [...own, rejectRest(self)];
  });
  return [...ownLists, [...rules, rejectRest()]];
}
