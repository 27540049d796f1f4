// Decides which access rules an import must add, so that the commands that log in as the superuser still get in.

import { type AccessRule, findAccessRule } from '../cluster/access-rules.ts';

/** A place from which an operator runs commands. */
export interface AdminOrigin {
  /** The address field of a rule that admits only this place. */
  readonly network: string;
  /** Returns true if the place is in this network. */
  readonly isFrom: (cidr: string) => boolean;
}

/**
 * Returns the lines that must precede `rules`: one for each origin from which the superuser's password would not open
 * all `databases`. The commands use TLS or not, as their driver chooses, and have no client certificate.
 */
export function listMissingAdminRules(
  rules: readonly AccessRule[],
  user: string,
  databases: readonly string[],
  origins: readonly AdminOrigin[],
): readonly string[] {
  // The superuser's groups are unknown, so a group's rule counts only if it keeps the superuser out.
  const groups = rules.flatMap(({ roles }) => roles.flatMap(role => (role.kind === 'group' ? [role.name] : [])));
  const takesPassword = (rule: AccessRule | null): boolean =>
    (rule?.method === 'scram-sha-256' || rule?.method === 'md5') && rule.clientCert === null;
  const isAdmitted = ({ isFrom }: AdminOrigin, database: string, isEncrypted: boolean): boolean =>
    [user, ...groups].every(group =>
      takesPassword(
        findAccessRule(rules, {
          user,
          database,
          isEncrypted,
          isFrom,
          isPhysicalReplication: false,
          groups: [user, group],
        }),
      ),
    );
  return origins
    .filter(origin => !databases.every(name => isAdmitted(origin, name, true) && isAdmitted(origin, name, false)))
    .map(({ network }) => `host all ${user} ${network} scram-sha-256`);
}
