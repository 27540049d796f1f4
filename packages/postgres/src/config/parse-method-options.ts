// Parses the options of the methods `ldap` and `oauth`. Their names and meanings are those of parse_hba_auth_opt in
// src/backend/libpq/hba.c.

import { isIPv4 } from 'node:net';
import type { LdapOptions, LdapSearch, OAuthOptions } from '@understudy/core/cluster';
import { RuleError } from './hba-lines.ts';

/** By name, in the order of the line. */
export type MethodOptions = ReadonlyMap<string, string>;

export const LDAP_OPTIONS: readonly string[] =
  'server port scheme tls prefix suffix basedn binddn searchattribute searchfilter url'
    .split(' ')
    .map(name => `ldap${name}`);
export const OAUTH_OPTIONS: readonly string[] = ['issuer', 'scope', 'audience', 'claim', 'token', 'map'];

const MAX_LDAP_SERVERS = 8;
const LDAP_URL =
  /^(ldaps?):\/\/(\[[\da-f:]+\]|[^/:?]*)(?::(\d+))?(?:\/([^?]*)(?:\?([^?]*)(?:\?([^?]*)(?:\?([^?]*))?)?)?)?$/i;

export const isLoopbackUrl = ({ hostname }: URL): boolean =>
  hostname === 'localhost' || hostname === '[::1]' || (isIPv4(hostname) && hostname.startsWith('127.'));

export function parseLdapOptions(given: MethodOptions): LdapOptions {
  // PostgreSQL resets the scope with each option, so that rules with `ldapbinddn` after the URL need not name one.
  const urlScope = [...given.keys()].at(-1) === 'ldapurl' ? 'base' : 'sub';
  const options = new Map(
    [...given].flatMap(entry => (entry[0] === 'ldapurl' ? expandLdapUrl(entry[1], urlScope) : [entry])),
  );
  const get = (name: string): string | undefined => options.get(`ldap${name}`);
  const scheme = get('scheme') ?? 'ldap';
  if (scheme !== 'ldap' && scheme !== 'ldaps') throw new RuleError('ldapscheme is ldap or ldaps');
  // PostgreSQL takes every other value for 0, so that `ldaptls=true` sends passwords in clear text.
  if (!['0', '1'].includes(get('tls') ?? '0')) throw new RuleError('ldaptls is 0 or 1');
  const startTls = get('tls') === '1';
  if (startTls && scheme === 'ldaps') throw new RuleError('ldaptls=1 starts TLS, which ldaps has already');
  const port = get('port') ?? (scheme === 'ldaps' ? '636' : '389');
  if (!/^[1-9]\d*$/.test(port) || Number(port) > 65535) throw new RuleError(`${port} is not a port`);
  const hosts = get('server')?.match(/\S+/g) ?? [];
  if (hosts.length === 0 || hosts.length > MAX_LDAP_SERVERS)
    throw new RuleError(`ldap needs 1 to ${MAX_LDAP_SERVERS} servers in ldapserver, or one in ldapurl`);
  const urls = hosts.map(host => {
    const url = `${scheme}://${host}:${port}`;
    if (/^([\w.-]+|\[[\da-f:]+\])$/i.test(host) && URL.canParse(url)) return url;
    throw new RuleError(`${host} is not a host; ldapport and ldapscheme give the rest of a URL`);
  });
  if (get('prefix') === undefined && get('suffix') === undefined) return { urls, startTls, dn: parseSearch(get) };
  if (['basedn', 'binddn', 'searchattribute', 'searchfilter'].some(name => get(name) !== undefined))
    throw new RuleError('ldapprefix and ldapsuffix cannot be combined with the options of a search');
  return { urls, startTls, dn: { prefix: get('prefix') ?? '', suffix: get('suffix') ?? '' } };
}

function parseSearch(get: (name: string) => string | undefined): LdapSearch {
  const [baseDn, attribute, given, scope = 'sub'] = ['basedn', 'searchattribute', 'searchfilter', 'scope'].map(get);
  const filter = given && toStrictFilter(given);
  if (baseDn === undefined) throw new RuleError('ldap needs ldapbasedn, ldapprefix or ldapsuffix');
  if (attribute !== undefined && filter !== undefined)
    throw new RuleError('ldapsearchattribute cannot be combined with ldapsearchfilter');
  if (filter !== undefined && (!filter.includes('=') || filter.split('(').length !== filter.split(')').length))
    throw new RuleError('the search filter needs a comparison, and a partner for each parenthesis');
  if (scope !== 'base' && scope !== 'one' && scope !== 'sub') throw new RuleError('the scope is base, one or sub');
  return { baseDn, scope, filter: filter ?? `(${attribute ?? 'uid'}=$username)`, bindDn: get('binddn') || null };
}

/** PostgreSQL's libldap also takes spaces between the parts, and the escapes of RFC 1960. `ldapts` does not. */
const toStrictFilter = (filter: string): string =>
  filter
    .replace(/\\([()*\\])/g, (_, mark: string) => `\\${mark.charCodeAt(0).toString(16)}`)
    .replace(/(?<=\(\s*[&|!]?)\s+|(?<=\))\s+(?=[()])/g, '');

/** Returns the options that a URL of RFC 4516 stands for. */
function expandLdapUrl(url: string, defaultScope: LdapSearch['scope']): readonly (readonly [string, string])[] {
  const match = LDAP_URL.exec(url);
  if (match === null) throw new RuleError('ldapurl has the form ldap[s]://host[:port]/basedn[?attribute?scope?filter]');
  const [, scheme, server, port, basedn, attributes, scope, searchfilter] = match;
  const parts = {
    scheme: scheme!.toLowerCase(),
    server,
    port,
    basedn,
    searchfilter,
    searchattribute: attributes?.split(',')[0],
    scope: scope?.toLowerCase().replace(/(?<=^sub)tree$|(?<=^one)level$/, '') || defaultScope,
  };
  try {
    return Object.entries(parts).flatMap(([name, value]) =>
      value ? [[`ldap${name}`, decodeURIComponent(value)]] : [],
    );
  } catch {
    throw new RuleError('ldapurl has a bad percent escape');
  }
}

export function parseOAuthOptions(options: MethodOptions): OAuthOptions {
  const { issuer, scope, audience, claim = 'sub', token = 'sasl' } = Object.fromEntries(options);
  if (!issuer || scope === undefined || !audience)
    throw new RuleError('oauth needs issuer, scope, and the audience that the issuer gives to tokens for this cluster');
  if (token !== 'sasl' && token !== 'password') throw new RuleError('token is sasl or password');
  if (claim === '') throw new RuleError('claim is empty');
  const url = URL.parse(issuer);
  if (url === null || /[?#@\s]/.test(issuer)) throw new RuleError('issuer is a URL without a login, query or fragment');
  if (url.protocol !== 'https:' && !(url.protocol === 'http:' && isLoopbackUrl(url)))
    throw new RuleError('issuer needs https, because whoever can replace its keys can log in');
  const isDiscoveryUrl = issuer.includes('/.well-known/');
  return {
    issuer: issuer.replace(/\/\.well-known\/[^/]+/, ''),
    discoveryUrl: isDiscoveryUrl ? issuer : `${issuer}/.well-known/openid-configuration`,
    audience,
    scopes: scope.match(/\S+/g) ?? [],
    claim,
    token,
  };
}
