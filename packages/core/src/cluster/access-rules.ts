// Access rules: the lines in pg_hba.conf syntax that belong to the cluster, and which of them applies to a login. The
// matching follows check_hba in src/backend/libpq/hba.c.

import type { LdapOptions, NameMapping, OAuthOptions } from './identities.ts';
import { type Feature, updateRequiredFeatures } from './software.ts';

/** The longest name of a role or database (NAMEDATALEN - 1). */
export const MAX_NAME_BYTES = 63;

/** The access rules in the cluster state. */
export interface ClusterAccess {
  /** Increases with each change. A member reports the version that its pg_hba.conf has. */
  readonly version: number;
  /** The file that the operator gave, with its comments. Null after `understudy config access reset`. */
  readonly text: string | null;
  /** Present while `text` is from a member's configuration file: the rules that the first such text replaced. */
  readonly textBeforeFile?: string | null | undefined;
}

/** An entry of a rule's list of databases or roles. `group` is a role with its direct and indirect members. */
export type AccessName =
  | { readonly kind: 'name' | 'group'; readonly name: string }
  | { readonly kind: 'all' | 'sameuser' | 'samerole' | 'replication' };

export interface AccessRule {
  /** The line number in the operator's file. */
  readonly line: number;
  readonly type: 'local' | 'host' | 'hostssl' | 'hostnossl';
  readonly databases: readonly AccessName[];
  readonly roles: readonly AccessName[];
  /** `all`, or a network in CIDR notation. */
  readonly address: string;
  readonly method: 'scram-sha-256' | 'md5' | 'cert' | 'ldap' | 'oauth' | 'reject';
  /** The check of the client's certificate. The method `cert` implies `verify-full`. */
  readonly clientCert: 'verify-ca' | 'verify-full' | null;
  /** Each is present if the rule has that method. */
  readonly ldap?: LdapOptions;
  readonly oauth?: OAuthOptions;
  /** The lines of the user name map that the option `map` names. */
  readonly map?: readonly NameMapping[];
}

export interface LoginAttempt {
  readonly user: string;
  readonly database: string;
  /** Logical replication is not included, because it is matched by its database. */
  readonly isPhysicalReplication: boolean;
  readonly isEncrypted: boolean;
  readonly isUnixSocket?: boolean;
  /** Returns true if the client's address is in this network. */
  readonly isFrom: (cidr: string) => boolean;
  /** The role itself and the roles of which it is a member. Needed only if `usesRoleMembership` is true. */
  readonly groups: readonly string[];
}

/**
 * Returns the first rule that matches, or null. PostgreSQL never tries a later rule after a failed login. Unless there
 * is a `local` rule, the `host` rules also apply to the Unix socket.
 */
export function findAccessRule(rules: readonly AccessRule[], login: LoginAttempt): AccessRule | null {
  const isLocal = login.isUnixSocket === true && rules.some(({ type }) => type === 'local');
  const types = isLocal ? ['local'] : ['host', login.isEncrypted ? 'hostssl' : 'hostnossl'];
  const matches = (rule: AccessRule): boolean =>
    types.includes(rule.type) &&
    rule.databases.some(entry => matchesDatabase(entry, login)) &&
    rule.roles.some(entry => matchesRole(entry, login)) &&
    (rule.address === 'all' || login.isFrom(rule.address));
  return rules.find(matches) ?? null;
}

export function usesRoleMembership(rules: readonly AccessRule[]): boolean {
  return rules.some(
    rule =>
      excludesPrivilegedRoles(rule) ||
      rule.databases.some(({ kind }) => kind === 'samerole') ||
      rule.roles.some(({ kind }) => kind === 'group') ||
      rule.map?.some(({ role }) => role.kind === 'group'),
  );
}

/** True if the router learns no password of the rule's clients, so that the members must trust it for their roles. */
export const needsTrustedRouter = ({ method }: AccessRule): boolean =>
  method === 'cert' || method === 'ldap' || method === 'oauth';

/**
 * True if the rule matches roles through `all` or a group, and refuses the privileged ones among them. The members
 * would otherwise trust a lost proxy for a superuser. A plain `cert` rule admits every role that it matches.
 */
export const excludesPrivilegedRoles = (rule: AccessRule): boolean =>
  (rule.ldap ?? rule.oauth ?? rule.map) !== undefined && rule.roles.some(({ kind }) => kind !== 'name');

/** True if a rule that matches this privileged role refuses it. */
export const excludesPrivilegedRole = (rule: AccessRule, user: string): boolean =>
  excludesPrivilegedRoles(rule) && !rule.roles.some(entry => entry.kind === 'name' && entry.name === user);

/**
 * The condition under which the row `r` of pg_roles and all its members are privileged. PostgreSQL's manual says that
 * the three predefined roles can gain a superuser's access (predefined-roles.html).
 */
export const IS_PRIVILEGED_ROLE_SQL = `(r.rolsuper OR r.rolreplication OR r.rolname OPERATOR(pg_catalog.=)
  ANY ('{pg_execute_server_program,pg_read_server_files,pg_write_server_files}'))`;

/** Matches the words and the continuation lines that a release without the feature `login-methods` cannot parse. */
const LOGIN_METHODS_SYNTAX =
  /^\s*(?:local|map|host(?:no)?gssenc)\s|^[^#\n]*\s(?:trust|password|ldap|oauth|clientname=\S+)(?!\S*[^\s#])|\\\r?$/m;

/** Returns the features that every member and proxy needs for these rules. */
export const listAccessFeatures = (text: string | null): readonly Feature[] =>
  text === null ? [] : ['access-rules', ...(LOGIN_METHODS_SYNTAX.test(text) ? (['login-methods'] as const) : [])];

/** Returns the value of the state's `requiredFeatures` once the cluster has these rules. */
export function withAccessFeatures(required: readonly string[] | undefined, text: string | null): readonly string[] {
  const features = listAccessFeatures(text);
  const others = updateRequiredFeatures(required, 'access-rules', features.includes('access-rules'));
  return updateRequiredFeatures(others, 'login-methods', features.includes('login-methods'));
}

/** True if the rule rejects its roles wherever they connect from, with or without TLS. */
export function rejectsEverywhere({ method, type, address }: AccessRule): boolean {
  return method === 'reject' && type === 'host' && address === 'all';
}

function matchesDatabase(entry: AccessName, { database, user, groups, isPhysicalReplication }: LoginAttempt): boolean {
  if (isPhysicalReplication) return entry.kind === 'replication';
  if (entry.kind === 'sameuser') return database === user;
  if (entry.kind === 'samerole') return groups.includes(database);
  return entry.kind === 'name' ? entry.name === database : entry.kind === 'all';
}

export function matchesRole(entry: AccessName, { user, groups }: Pick<LoginAttempt, 'user' | 'groups'>): boolean {
  if (entry.kind === 'group') return groups.includes(entry.name);
  return entry.kind === 'name' ? entry.name === user : entry.kind === 'all';
}

export type AccessChange = Omit<ClusterAccess, 'version'>;

/**
 * Returns the change that the `accessRules` of a starting member cause, or null. A text replaces the rules, and an
 * empty one removes them. False takes back what such a text did, unless an operator has set rules since.
 */
export function decideConfiguredAccess(
  current: ClusterAccess | undefined,
  configured: string | false | null,
): AccessChange | null {
  const { text = null, textBeforeFile } = current ?? {};
  if (configured === false) return textBeforeFile === undefined ? null : { text: textBeforeFile };
  if (configured === null || configured === (text ?? '')) return null;
  return { text: configured || null, textBeforeFile: textBeforeFile === undefined ? text : textBeforeFile };
}

/** Digests of the access rules in files. */
export interface DeclaredAccess {
  /** Those that were applied, oldest first. */
  readonly applied: readonly string[];
  /** By member, those that its last start had. */
  readonly started: Readonly<Record<string, string>>;
}

const MAX_APPLIED_DIGESTS = 16;

/** Returns the record after the rules with this digest were applied. */
export function recordAppliedAccess(record: DeclaredAccess | undefined, digest: string): DeclaredAccess {
  if (record?.applied.at(-1) === digest) return record;
  return { started: {}, ...record, applied: [...(record?.applied ?? []), digest].slice(-MAX_APPLIED_DIGESTS) };
}

/**
 * Decides whether a start applies its `accessRules`, and returns the next record. It does not apply rules that it had
 * at its last start, or that the cluster has had since, because the present ones are then someone's later work.
 * `configured` is the digest of a text, or as for {@link decideConfiguredAccess}.
 */
export function decideStartAccess(
  record: DeclaredAccess | undefined,
  member: string,
  configured: string | false | null,
): { readonly applies: boolean; readonly record: DeclaredAccess | undefined } {
  const { applied = [], started = {} } = record ?? {};
  const last = Object.hasOwn(started, member) ? started[member]! : '';
  if (configured === null || configured === last) return { applies: false, record };
  if (configured === false) return { applies: true, record: Object.keys(started).length === 0 ? record : undefined };
  const applies = !applied.includes(configured, applied.lastIndexOf(last) + 1);
  const next = applies ? recordAppliedAccess(record, configured) : record!;
  return { applies, record: { ...next, started: { ...started, [member]: configured } } };
}
