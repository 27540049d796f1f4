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

/** No real role or database has this name. */
const PLACEHOLDER = '\0';

/**
 * Returns the lines of each privileged role, if a rule excludes them, and then those of all other roles. While the
 * privileged roles are not known, such a rule admits only the roles that it names.
 *
 * @param render Returns the lines for a list of rules that ends with {@link rejectRest}.
 */
export function renderByPrivilege(
  rules: readonly AccessRule[],
  privileged: PrivilegedRoles | null,
  render: (rules: readonly AccessRule[]) => readonly string[],
): readonly string[] {
  if (!rules.some(excludesPrivilegedRoles)) return render([...rules, rejectRest()]);
  if (privileged === null || !canExclude(privileged)) {
    const narrow = (rule: AccessRule): readonly AccessRule[] => [
      { ...rule, roles: rule.roles.filter(({ kind }) => kind === 'name') },
      { ...rule, method: 'reject' },
    ];
    return render([...rules.flatMap(rule => (excludesPrivilegedRoles(rule) ? narrow(rule) : rule)), rejectRest()]);
  }
  // Roles that meet the same rules share one rendering, because it takes long enough to endanger the agent's lease.
  const linesByShape = new Map<string, readonly string[]>();
  const databases = new Set(rules.flatMap(rule => rule.databases.map(entry => entry.kind === 'name' && entry.name)));
  const ownLines = privileged.flatMap(role => {
    // With `sameuser`, the lines depend on whether a rule names the role's database.
    const self = { kind: 'name', name: databases.has(role.user) ? role.user : PLACEHOLDER } as const;
    const own = rules
      .filter(({ roles }) => roles.some(entry => matchesRole(entry, role)))
      .map(rule => ({
        ...rule,
        roles: [self],
        method: excludesPrivilegedRole(rule, role.user) ? 'reject' : rule.method,
      }));
    const shape = `${self.name} ${own.map(({ line, method }) => line + method)}`;
    const lines = linesByShape.getOrInsertComputed(shape, () => render([...own, rejectRest(self)]));
    return lines.map(line => line.replaceAll(PLACEHOLDER, () => role.user.replaceAll('"', '""')));
  });
  return [...ownLines, ...render([...rules, rejectRest()])];
}
