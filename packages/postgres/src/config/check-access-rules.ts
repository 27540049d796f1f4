// Decides whether a cluster can use a text as its access rules.

import { findAccessRule, findLockOut, rejectsEverywhere, UnderstudyError } from '@understudy/core/cluster';
import { parseAccessRules } from './parse-access-rules.ts';

export interface AccessRulesTarget {
  readonly superuserRole: string;
  /** True if the members can recognize a router without a password, by its certificate or by a private socket. */
  readonly canRoutersLogInWithoutPassword: boolean;
}

/** Returns what the operator should know about the rules, as sentences. Throws `bad-access-rules`. */
export function checkAccessRules(text: string, target: AccessRulesTarget): readonly string[] {
  const rules = parseAccessRules(text);
  const cert = rules.find(({ method }) => method === 'cert');
  if (cert !== undefined && !target.canRoutersLogInWithoutPassword)
    throw new UnderstudyError('bad-access-rules', {
      why: `line ${cert.line}: with the method cert the router has no password, so the servers must recognize it by \`machineTls\`, or be created by \`understudy up\`. Use scram-sha-256 clientcert=verify-full instead`,
    });
  const decisive = rules.filter(rule => rule.method !== 'reject' || rejectsEverywhere(rule));
  const why = findLockOut(rules);
  if (why !== null) throw new UnderstudyError('bad-access-rules', { why });
  const user = target.superuserRole;
  const login = { user, database: 'postgres', isPhysicalReplication: false, isFrom: () => true, groups: [user] };
  const admitsSuperuser = [true, false].some(
    isEncrypted => (findAccessRule(decisive, { ...login, isEncrypted })?.method ?? 'reject') !== 'reject',
  );
  return admitsSuperuser ? [] : [`No rule admits ${user}, which \`understudy psql\`, \`url\` and \`explain\` use.`];
}
