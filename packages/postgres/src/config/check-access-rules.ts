// Decides whether a cluster can use a text as its access rules.

import {
  type AccessRule,
  excludesPrivilegedRoles,
  findAccessRule,
  needsTrustedRouter,
  rejectsEverywhere,
} from '@understudy/core/cluster';
import { analyzeRules, findVerdicts, rejectRest } from './login-sets.ts';
import { type InspectedRules, inspectAccessRules, type RuleProblem, toAccessRulesError } from './parse-access-rules.ts';
import { isLoopbackUrl } from './parse-method-options.ts';

interface RouterAbilities {
  /** True if the members can recognize a router without a password, by its certificate or by a private socket. */
  readonly canRoutersLogInWithoutPassword: boolean;
  /** True if a router may listen on a Unix socket. */
  readonly hasUnixSocket?: boolean;
}

export interface AccessRulesTarget extends RouterAbilities {
  readonly superuserRole: string;
}

/** Returns what the operator should know about the rules, as sentences. Throws `bad-access-rules`. */
export function checkAccessRules(text: string, target: AccessRulesTarget): readonly string[] {
  const inspected = inspectAccessRules(text);
  const problems = [...listProblems(inspected, target), ...listUnparsedPasswords(text, inspected)];
  if (problems.length > 0) throw toAccessRulesError(problems);
  return listNotes(inspected, target.superuserRole);
}

/** Returns the problems that the rules would have in every cluster. */
export const listAccessRuleProblems = (text: string): readonly RuleProblem[] =>
  listProblems(inspectAccessRules(text), { canRoutersLogInWithoutPassword: true, hasUnixSocket: true });

/** The parser cannot refuse these, because rules that are stored already may have such a comment. */
const listUnparsedPasswords = (text: string, { problems }: InspectedRules): readonly RuleProblem[] =>
  problems.some(({ message }) => message.includes('ldapbindpasswd'))
    ? []
    : text
        .split('\n')
        .flatMap((each, index) =>
          /ldapbindpasswd=\S/.test(each)
            ? { line: index + 1, message: 'remove ldapbindpasswd, because comments and unused lines are stored too' }
            : [],
        );

function listProblems({ rules, problems }: InspectedRules, routers: RouterAbilities): readonly RuleProblem[] {
  const impossible = (routers.canRoutersLogInWithoutPassword ? [] : rules.filter(needsTrustedRouter)).map(
    ({ line, method }) => ({
      line,
      message: `with the method ${method} the router has no password, so the servers must recognize it by \`machineTls\`, or be created by \`understudy up\`${method === 'cert' ? '. Use scram-sha-256 clientcert=verify-full instead' : ''}`,
    }),
  );
  if (problems.length + impossible.length > 0) return [...problems, ...impossible];
  const usable = rules.filter(({ type }) => type !== 'local' || routers.hasUnixSocket);
  if (admitsSomebody(usable)) return [];
  const hint = admitsSomebody(rules) ? ', because `local` rules apply only to the Unix socket of `socketDir`' : '';
  return [{ line: null, message: `they would lock out every client, including Understudy's own commands${hint}` }];
}

const admitsSomebody = (rules: readonly AccessRule[]): boolean =>
  findVerdicts(analyzeRules([...rules, rejectRest()]), ['scram-sha-256', 'md5', 'cert', 'ldap', 'oauth']).some(
    ({ isReached }) => isReached,
  );

function listNotes({ rules, translated }: InspectedRules, user: string): readonly string[] {
  const note = (lines: readonly { readonly line: number }[], text: string): readonly string[] =>
    lines.length === 0
      ? []
      : [`In line${lines.length > 1 ? 's' : ''} ${lines.map(({ line }) => line).join(', ')}, ${text}.`];
  const sendsClearText = ({ ldap }: AccessRule): boolean =>
    ldap?.startTls === false && ldap.urls.some(url => url.startsWith('ldap:') && !isLoopbackUrl(new URL(url)));
  const decisive = rules.filter(rule => rule.method !== 'reject' || rejectsEverywhere(rule));
  const login = { user, database: 'postgres', isPhysicalReplication: false, isFrom: () => true, groups: [user] };
  const admitsSuperuser = [true, false].some(isEncrypted =>
    ['scram-sha-256', 'md5'].includes(findAccessRule(decisive, { ...login, isEncrypted })?.method ?? ''),
  );
  return [
    ...[...Map.groupBy(translated, ({ method }) => method)].flatMap(([method, lines]) =>
      note(lines, `${method} is read as scram-sha-256, so those clients need their role's password`),
    ),
    ...note(
      rules.filter(excludesPrivilegedRoles),
      'superusers and replication roles are refused unless they are named',
    ),
    ...note(
      rules.filter(({ ldap }) => ldap && 'bindDn' in ldap.dn && ldap.dn.bindDn !== null),
      'each router needs the password of ldapbinddn in its proxy.ldapPasswordFile',
    ),
    ...note(rules.filter(sendsClearText), 'passwords reach the directory in clear text; use ldaptls=1 or ldaps'),
    ...(admitsSuperuser
      ? []
      : [`No rule admits ${user} with a password, which \`understudy psql\`, \`url\` and \`explain\` use.`]),
  ];
}
