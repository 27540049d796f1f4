// Translates the cluster's access rules into a block of a member's pg_hba.conf. The block must hold for clients that
// connect directly, and must admit the routers, which have checked the rules already and log in as the client's role.
//
// With TLS between the machines, a router is recognized by its machine's certificate. Without TLS, it is recognized by
// connecting from the member's own machine.

import { createHash } from 'node:crypto';
import { type AccessRule, type ClusterAccess, needsTrustedRouter } from '@understudy/core/cluster';
import {
  type AnalyzedRule,
  analyzeRules,
  contains,
  findVerdicts,
  formatSet,
  indexByName,
  intersect,
  type LoginSet,
  type Verdict,
} from './login-sets.ts';
import { withManagedBlock, withoutManagedBlock } from './managed-block.ts';
import { parseAccessRules } from './parse-access-rules.ts';
import { type PrivilegedRoles, renderByPrivilege } from './privileged-roles.ts';

const BLOCK_NAME = 'Access rules of the cluster';
const BLOCK_HEADER = new RegExp(`^# >>> ${BLOCK_NAME}: version (\\d+), other lines (\\w+)`, 'm');
/** The translation cannot be reversed, so the block carries the operator's text too. */
const ORIGINAL_PREFIX = '# For standby clusters: ';
/** An agent cannot ask a stopped server for its roles. */
const PRIVILEGED_PREFIX = '# Privileged roles: ';

/**
 * Returns the lines for a member. They match every TCP connection of the roles of the last rule, so no later `host`
 * line has an effect on those.
 */
function renderMemberRules(given: readonly AccessRule[], hasMachineTls: boolean): readonly string[] {
  // A member treats all methods alike for which it must trust the router.
  const rules = analyzeRules(
    given.map(rule => (needsTrustedRouter(rule) ? { ...rule, method: 'cert', clientCert: 'verify-full' } : rule)),
  );
  // With `md5`, PostgreSQL still uses SCRAM for a role that has a SCRAM verifier.
  const password = rules.some(({ method }) => method === 'md5') ? 'md5' : 'scram-sha-256';
  const withPassword = findVerdicts(rules, ['md5', 'scram-sha-256']);
  if (hasMachineTls) return renderWithMachineTls(rules, withPassword, password);
  return [
    // Only root and the server's own account can reach the Unix socket. They can read the data files anyway.
    ...rules.flatMap(({ method, sets }) =>
      (method === 'cert' ? sets : []).map(set => `local  ${formatSet(set)}  trust`),
    ),
    ...rules.at(-1)!.sets.map(set => `local  ${formatSet(set)}  ${password}`),
    ...withPassword.map(({ set, isReached }) => formatLine('host', set, 'samehost', isReached ? password : 'reject')),
    // A member does not know the authority of the clients' certificates, so it rejects those clients.
    ...rules
      .filter(isForTcp)
      .flatMap(({ type, sets, address, method, clientCert }) =>
        sets.map(set => formatLine(type, set, address, clientCert === null ? method : 'reject')),
      ),
  ];
}

/** The `local` rules are about the router's socket, so a member has no lines for them. */
const isForTcp = ({ type }: AccessRule): boolean => type !== 'local';

/** The logins for which a router needs another method than a rule gives to direct clients. */
interface RouterNeed {
  /** Returns the verdicts that may concern a set. */
  readonly find: (set: LoginSet) => readonly Verdict[];
  /** The methods of the rules that cause the need. */
  readonly methods: readonly string[];
  readonly method: string;
}

/**
 * PostgreSQL checks a certificate only after it has chosen a line, so a line for routers refuses the direct clients
 * that it matches. Each rule is therefore split into the logins that routers need at its address, and the rest.
 */
function renderWithMachineTls(
  rules: readonly AnalyzedRule[],
  withPassword: readonly Verdict[],
  password: string,
): readonly string[] {
  // The router has no password of such a client. The machine's certificate takes the place of the client's.
  const trust = { find: indexByName(findVerdicts(rules, ['cert'])), methods: ['cert'], method: 'trust' };
  const withMd5 = findVerdicts(rules, ['md5']);
  const anyPassword = { find: indexByName(withPassword), methods: ['md5', 'scram-sha-256'], method: password };

  const split = (rule: AnalyzedRule, set: LoginSet, own: string, needs: readonly RouterNeed[]): readonly string[] => {
    const [need, ...otherNeeds] = needs;
    if (need === undefined) return [formatLine('hostssl', set, rule.address, own)];
    const render = (part: LoginSet, isReached: boolean): readonly string[] =>
      isReached
        ? [formatLine('hostssl', part, rule.address, `${need.method} clientcert=verify-ca`)]
        : split(rule, part, own, otherNeeds);
    const verdicts = need.find(set);
    const whole = verdicts.find(verdict => contains(verdict.set, set));
    if (whole === undefined) return render(set, false);
    const earlier = verdicts.slice(0, verdicts.indexOf(whole));
    const parts = earlier.flatMap(({ set: other, isReached, rule: decisive }, index): [LoginSet, boolean][] => {
      const part = intersect(set, other);
      if (part !== 'unknown') return part === null ? [] : [[part, isReached]];
      const matchesFirst = ({ line, address, type }: AnalyzedRule): boolean =>
        line < rule.line && address === 'all' && (type === 'host' || type === 'hostssl');
      if (!isReached || matchesFirst(decisive)) return [];
      // A login that is in both sets never gets to a rule that this one covers.
      const isHidden = ({ method, line, origins, sets }: AnalyzedRule): boolean =>
        !need.methods.includes(method) ||
        (line > rule.line && (origins & ~rule.origins) === 0n) ||
        !(need === trust ? sets.some(each => contains(each, other)) : overlaps(sets, other));
      if (rules.every(each => matchesFirst(each) || isHidden(each))) return [];
      // No line can match a role only if it is in a group, so one of the two sets stands in for their intersection.
      const widen = ({ database, role }: LoginSet, by: LoginSet): [LoginSet, boolean][] => [
        [{ database: database.kind === 'all' ? by.database : database, role }, true],
      ];
      const hidesLaterRule = rules.some(
        ({ line, method, origins, sets }) =>
          line > rule.line &&
          line < whole.rule.line &&
          method !== 'reject' &&
          (origins & rule.origins) !== 0n &&
          overlaps(sets, other),
      );
      if (own === 'reject' && need !== trust && hidesLaterRule) return widen(set, other);
      const hidesRefusal =
        need === trust
          ? rules.some(
              ({ line, method, sets }) =>
                line > rule.line && method !== 'cert' && line < decisive.line && overlaps(sets, other),
            )
          : earlier
              .slice(0, index)
              .some(each => !each.isReached && each.rule.line > rule.line && overlaps([each.set], other));
      return hidesRefusal ? [] : widen(other, set);
    });
    const needed = parts.slice(0, parts.findLastIndex(([, isReached]) => isReached !== whole.isReached) + 1);
    return [...needed.flatMap(([part, isReached]) => render(part, isReached)), ...render(set, whole.isReached)];
  };

  const lines = moveRefusalsUp(rules)
    .filter(isForTcp)
    .flatMap(rule => {
      const { type, address, method } = rule;
      // A member does not know the authority of the clients' certificates, so it rejects those clients.
      const own = rule.clientCert === null ? method : 'reject';
      const needs: RouterNeed[] = [trust];
      if (own === 'reject') needs.push(anyPassword);
      // A later `md5` rule that names no role is not taken as a sign of MD5 passwords.
      const isMd5Likely = ({ isReached, rule: { line, roles } }: Verdict): boolean =>
        !isReached || line < rule.line || roles.some(({ kind }) => kind === 'name');
      if (own === 'scram-sha-256')
        needs.push({ find: indexByName(withMd5.filter(isMd5Likely)), methods: ['md5'], method: 'md5' });
      return rule.sets.flatMap(set => [
        ...(type === 'hostnossl' ? [] : split(rule, set, own, needs)),
        // As without access rules, only the member's own machine may connect without TLS.
        ...(type !== 'hostssl' && (own === 'reject' || address === 'all')
          ? [formatLine('hostnossl', set, own === 'reject' ? address : 'samehost', own)]
          : []),
      ]);
    });
  return [...new Set(lines)];
}

/**
 * Moves each rule that rejects logins from every address up to the last rule that may admit them. A `trust` line for a
 * group, under a rule in between, would also match these logins.
 */
function moveRefusalsUp(rules: readonly AnalyzedRule[]): readonly AnalyzedRule[] {
  const admitting = rules.filter(({ method }) => method !== 'reject');
  const findAdmitting = indexByName(admitting.flatMap(({ line, sets }) => sets.map(set => ({ line, set }))));
  const placed = rules.flatMap(rule => {
    if (rule.method !== 'reject' || rule.address !== 'all' || rule === rules.at(-1)) return { rule, place: rule.line };
    return rule.sets.map(set => {
      const last = findAdmitting(set).findLast(each => each.line < rule.line && overlaps([each.set], set));
      return { rule: { ...rule, sets: [set] }, place: last?.line ?? 0 };
    });
  });
  return placed.toSorted((a, b) => a.place - b.place).map(({ rule }) => rule);
}

const overlaps = (sets: readonly LoginSet[], other: LoginSet): boolean =>
  sets.some(each => intersect(each, other) !== null);

function formatLine(type: AccessRule['type'], set: LoginSet, address: string, method: string): string {
  return `${type}  ${formatSet(set)}  ${address}  ${method}`;
}

/**
 * Returns the text of pg_hba.conf with the block at its top, or without it if there are no rules.
 *
 * @param privileged By default, the roles for which the present block was written.
 * @param ignoresLocalRules True if no router has a Unix socket, for whose clients the member would have to admit it.
 */
export function withAccessBlock(
  hba: string,
  { version, text }: ClusterAccess,
  hasMachineTls: boolean,
  privileged: PrivilegedRoles | null = JSON.parse(readComment(hba, PRIVILEGED_PREFIX) ?? 'null'),
  ignoresLocalRules = false,
): string {
  if (text === null) return withoutAccessBlock(hba);
  const [, writtenVersion, digest] = BLOCK_HEADER.exec(hba) ?? [];
  const otherLines = Number(writtenVersion) === version ? digest : digestOtherLines(hba);
  const header = `version ${version}, other lines ${otherLines}. Change them with \`understudy config access set\``;
  const usable = parseAccessRules(text).filter(rule => !ignoresLocalRules || isForTcp(rule));
  const lines = [
    ...renderByPrivilege(usable, privileged, rules => renderMemberRules(rules, hasMachineTls)),
    formatComment(ORIGINAL_PREFIX, text),
    ...(privileged === null ? [] : [formatComment(PRIVILEGED_PREFIX, JSON.stringify(privileged))]),
  ];
  return withManagedBlock(hba, header, lines, BLOCK_NAME);
}

/** Returns the rules from which the block was written, or null if the file does not have them. */
export function findOriginalRules(hba: string): string | null {
  return readComment(hba, ORIGINAL_PREFIX);
}

const formatComment = (prefix: string, text: string): string => `${prefix}${Buffer.from(text).toString('base64')}`;

function readComment(hba: string, prefix: string): string | null {
  const line = hba.split('\n').find(each => each.startsWith(prefix));
  return line === undefined ? null : Buffer.from(line.slice(prefix.length), 'base64').toString();
}

export function withoutAccessBlock(hba: string): string {
  return withoutManagedBlock(hba, BLOCK_NAME);
}

/** Returns a digest of the rules that are in none of Understudy's blocks. Comments and spacing do not count. */
export function digestOtherLines(hba: string): string {
  const lines = withoutManagedBlock(withoutAccessBlock(hba))
    .split('\n')
    .map(line => line.replace(/#.*/, '').trim().replace(/\s+/g, ' '))
    .filter(line => line !== '');
  return createHash('sha256').update(lines.join('\n')).digest('hex').slice(0, 12);
}

/** True if the file's other rules have changed since the block's version was first written. */
export function hasIgnoredEdits(hba: string): boolean {
  const digest = BLOCK_HEADER.exec(hba)?.[2];
  return digest !== undefined && digest !== digestOtherLines(hba);
}
