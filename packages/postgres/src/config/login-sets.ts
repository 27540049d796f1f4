// Finds out which pairs of database and role the access rules admit from at least one address. A member needs this for
// the routers, because it does not see their clients' addresses. Role memberships are not known here.

import { isIPv6 } from 'node:net';
import type { AccessName, AccessRule } from '@understudy/core/cluster';

/** The logins that a line with one database entry and one role entry matches. */
export interface LoginSet {
  readonly database: AccessName;
  readonly role: AccessName;
}

export interface AnalyzedRule extends AccessRule {
  readonly sets: readonly LoginSet[];
  /** One bit for each range of addresses that the rules tell apart, with and without TLS, or `UNIX_SOCKET`. */
  readonly origins: bigint;
}

/** In a list of verdicts, the first that contains a login applies to it. */
export interface Verdict {
  readonly set: LoginSet;
  /** True if a rule of the wanted kind is the first match from some address. */
  readonly isReached: boolean;
  /** That rule, or else the one after which no address is left. */
  readonly rule: AnalyzedRule;
}

const ALL: AccessName = { kind: 'all' };
const UNIX_SOCKET = 1n;

/** Returns the rule that ends a list: it rejects every login of `role` over TCP. */
export const rejectRest = (role: AccessName = ALL): AccessRule => ({
  line: Number.MAX_SAFE_INTEGER,
  type: 'host',
  databases: [ALL, { kind: 'replication' }],
  roles: [role],
  address: 'all',
  method: 'reject',
  clientCert: null,
});

export function analyzeRules(rules: readonly AccessRule[]): readonly AnalyzedRule[] {
  const bounds = [...new Set(rules.flatMap(({ address }) => toRange(address)))];
  return rules.map(rule => {
    const [start, end] = toRange(rule.address);
    const bits = { host: '11', hostssl: '10', hostnossl: '01', local: '00' }[rule.type];
    const ofTcp = bounds.map(bound => (start <= bound && bound < end ? bits : '00')).join('');
    return {
      ...rule,
      sets: rule.databases.flatMap(database => rule.roles.map(role => toSet(database, role))),
      origins: rule.type === 'local' ? UNIX_SOCKET : BigInt(`0b${ofTcp}0`),
    };
  });
}

/** Returns the first address and the one after the last, on a scale where IPv6 follows IPv4. */
function toRange(network: string): [bigint, bigint] {
  const ipv6Start = 1n << 32n;
  if (network === 'all') return [0n, ipv6Start + (1n << 128n)];
  const [address = '', prefix] = network.split('/');
  const isV6 = isIPv6(address);
  // A URL spells an embedded IPv4 address in hexadecimal.
  const [head = [], tail = []] = isV6
    ? new URL(`http://[${address}]`).hostname.split('::').map(part => part.match(/\w+/g) ?? [])
    : [];
  const value = isV6
    ? [...head, ...Array<string>(8 - head.length - tail.length).fill('0'), ...tail].reduce(
        (sum, group) => (sum << 16n) + BigInt(`0x${group}`),
        0n,
      )
    : address.split('.').reduce((sum, byte) => (sum << 8n) + BigInt(byte), 0n);
  const size = 1n << BigInt((isV6 ? 128 : 32) - Number(prefix));
  const start = (isV6 ? ipv6Start : 0n) + value - (value % size);
  return [start, start + size];
}

/** Says which logins reach a rule with one of the methods. The last rule must be from {@link rejectRest}. */
export function findVerdicts(rules: readonly AnalyzedRule[], methods: readonly AccessRule['method'][]): Verdict[] {
  if (!rules.some(({ method }) => methods.includes(method))) return [];
  const last = rules.at(-1)!;
  const hasLocalRule = rules.some(({ type, method }) => type === 'local' && methods.includes(method));
  const entries = rules.flatMap(rule => rule.sets.map(set => ({ set, rule })));
  const findOverlapping = indexByName(entries);
  const judge = (set: LoginSet): Verdict => {
    let left = last.origins | (hasLocalRule ? UNIX_SOCKET : 0n);
    for (const { set: other, rule } of findOverlapping(set)) {
      if (!contains(other, set)) continue;
      if (methods.includes(rule.method) && (left & rule.origins) !== 0n) return { set, isReached: true, rule };
      left &= ~rule.origins;
      if (left === 0n) return { set, isReached: false, rule };
    }
    return { set, isReached: false, rule: last };
  };
  const sets = [...new Map(rules.flatMap(rule => rule.sets).map(set => [formatSet(set), set])).values()];
  const verdicts = new Map<string, Verdict>();
  // The parts of a set that other rules single out come before the set itself.
  const add = (set: LoginSet): void => {
    if (verdicts.has(formatSet(set))) return;
    const verdict = judge(set);
    for (const { set: other, rule } of findOverlapping(set)) {
      // Only an earlier rule of another kind can keep a part from the rule that the whole reaches.
      if (verdict.isReached && (methods.includes(rule.method) || rule.line > verdict.rule.line)) continue;
      const part = intersect(set, other);
      if (part !== null && part !== 'unknown' && !isSame(part, set)) add(part);
    }
    verdicts.set(formatSet(set), verdict);
  };
  for (const { set } of sets.map(judge).toSorted((a, b) => a.rule.line - b.rule.line)) add(set);
  return [...verdicts.values()];
}

/**
 * Returns a function that lists, in their order, the items whose set may overlap with a given one. An agent that
 * compared all pairs of sets in a long file would miss its lease.
 */
export function indexByName<Item extends { readonly set: LoginSet }>(
  items: readonly Item[],
): (set: LoginSet) => readonly Item[] {
  const narrow = (list: readonly Item[], field: keyof LoginSet, by: AccessName): readonly Item[] =>
    by.kind === 'name' ? list.filter(({ set: { [field]: own } }) => own.kind !== 'name' || own.name === by.name) : list;
  const byDatabase = new Map<string | null, readonly Item[]>();
  return ({ database, role }) => {
    const list = byDatabase.get(nameOf(database)) ?? narrow(items, 'database', database);
    byDatabase.set(nameOf(database), list);
    return narrow(list, 'role', role);
  };
}

/** Returns null if no login is in both sets, and `unknown` if only role memberships can tell. */
export function intersect(a: LoginSet, b: LoginSet): LoginSet | null | 'unknown' {
  const order = ['replication', 'name', 'sameuser', 'samerole', 'all'];
  const isOrdered = order.indexOf(a.database.kind) <= order.indexOf(b.database.kind);
  const [database, wider] = isOrdered ? [a.database, b.database] : [b.database, a.database];
  if ((database.kind === 'replication' || wider.kind === 'name') && !isSameName(database, wider)) return null;
  const roles = [a.role, b.role];
  if (database.kind === 'name' && wider.kind === 'sameuser') roles.push(database);
  if (database.kind === 'name' && wider.kind === 'samerole') roles.push({ kind: 'group', name: database.name });
  const role = roles.find(({ kind }) => kind === 'name') ?? roles.find(({ kind }) => kind === 'group') ?? ALL;
  const others = roles.filter(other => other.kind !== 'all' && nameOf(other) !== nameOf(role));
  if (others.length === 0) return toSet(database, role);
  return others.some(({ kind }) => kind === 'name') ? null : 'unknown';
}

export function contains(outer: LoginSet, inner: LoginSet): boolean {
  const part = intersect(outer, inner);
  return part !== null && part !== 'unknown' && isSame(part, inner);
}

/** Returns the two fields of a line of pg_hba.conf. */
export function formatSet({ database, role }: LoginSet): string {
  const format = (entry: AccessName): string =>
    'name' in entry ? `${entry.kind === 'group' ? '+' : ''}"${entry.name.replaceAll('"', '""')}"` : entry.kind;
  return `${format(database)}  ${format(role)}`;
}

function toSet(database: AccessName, role: AccessName): LoginSet {
  return { database: database.kind === 'sameuser' && role.kind === 'name' ? role : database, role };
}

const nameOf = (entry: AccessName): string | null => ('name' in entry ? entry.name : null);
const isSameName = (a: AccessName, b: AccessName): boolean => a.kind === b.kind && nameOf(a) === nameOf(b);
const isSame = (a: LoginSet, b: LoginSet): boolean => isSameName(a.database, b.database) && isSameName(a.role, b.role);
