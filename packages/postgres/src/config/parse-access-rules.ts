// Parses the cluster's access rules. The syntax is that of pg_hba.conf, without the parts that a router cannot enforce
// or that would mean different things on different machines, and with the lines of user name maps.

import { isIP } from 'node:net';
import {
  type AccessName,
  type AccessRule,
  MAX_NAME_BYTES,
  type NameMapping,
  OWN_ROLES,
  UnderstudyError,
} from '@understudy/core/cluster';
import { type HbaLine, RuleError, splitHbaLines, splitList, unquote } from './hba-lines.ts';
import {
  LDAP_OPTIONS,
  type MethodOptions,
  OAUTH_OPTIONS,
  parseLdapOptions,
  parseOAuthOptions,
} from './parse-method-options.ts';
import { parseNameMapping } from './parse-name-maps.ts';

/** The text is part of the cluster state, which every change of the state rewrites. */
const MAX_TEXT_BYTES = 32 * 1024;

/** A router has no GSSAPI encryption, so no client matches a rule that requires it. */
const TYPES: ReadonlyMap<string, AccessRule['type'] | null> = new Map([
  ...(['local', 'host', 'hostssl', 'hostnossl'] as const).map(type => [type, type] as const),
  ['hostnogssenc', 'host'],
  ['hostgssenc', null],
]);

/** The router logs in to the servers with what it learns from a SCRAM exchange, which these methods would not have. */
const METHODS_READ_AS_SCRAM: ReadonlySet<string> = new Set(['trust', 'peer', 'password']);

/** The options of each method, besides those of certificates. */
const METHOD_OPTIONS: ReadonlyMap<string, readonly string[]> = new Map([
  ...['scram-sha-256', 'md5', 'reject', 'trust', 'password'].map(method => [method, []] as const),
  ['peer', ['map']],
  ['cert', ['map']],
  ['ldap', LDAP_OPTIONS],
  ['oauth', OAUTH_OPTIONS],
]);

/** The reasons for refusing options that PostgreSQL has. */
const REFUSED_OPTIONS: ReadonlyMap<string, string> = new Map([
  ['ldapbindpasswd', 'would be stored with the rules; put the password into the file of proxy.ldapPasswordFile'],
  ['validator', 'is not supported, because the router verifies tokens itself; give audience instead'],
  ['delegate_ident_mapping', 'is not supported, because the router verifies tokens itself; use map'],
]);

/** `line` is null if the problem concerns the whole text. `message` is a clause. */
export interface RuleProblem {
  readonly line: number | null;
  readonly message: string;
}

export interface InspectedRules {
  /** The rules of the lines without a problem. */
  readonly rules: readonly AccessRule[];
  readonly problems: readonly RuleProblem[];
  /** The lines whose method is read as `scram-sha-256`. */
  readonly translated: readonly { readonly line: number; readonly method: string }[];
}

/** Throws `bad-access-rules`, with the number and the reasons of each bad line. */
export function parseAccessRules(text: string): readonly AccessRule[] {
  const { rules, problems } = inspectAccessRules(text);
  if (problems.length > 0) throw toAccessRulesError(problems);
  return rules;
}

export function toAccessRulesError(problems: readonly RuleProblem[]): UnderstudyError {
  const clauses = problems
    .toSorted((a, b) => (a.line ?? 0) - (b.line ?? 0))
    .map(({ line, message }) => (line === null ? message : `line ${line}: ${message}`));
  return new UnderstudyError('bad-access-rules', { why: clauses.join('.\n') });
}

/** Like {@link parseAccessRules}, but returns the problems. */
export function inspectAccessRules(text: string): InspectedRules {
  const refuse = (message: string): InspectedRules => ({
    rules: [],
    problems: [{ line: null, message }],
    translated: [],
  });
  if (Buffer.byteLength(text) > MAX_TEXT_BYTES) return refuse(`they are longer than ${MAX_TEXT_BYTES} bytes`);
  const parser = new RulesParser();
  const lines = Object.groupBy(splitHbaLines(text), ({ fields }) => (fields[0] === 'map' ? 'maps' : 'rules'));
  for (const line of [...(lines.maps ?? []), ...(lines.rules ?? [])]) parser.add(line);
  return parser.problems.length > 0 && text.includes('\0') ? refuse('they are not saved as UTF-8 text') : parser;
}

class RulesParser implements InspectedRules {
  readonly rules: AccessRule[] = [];
  readonly problems: RuleProblem[] = [];
  readonly translated: InspectedRules['translated'][number][] = [];
  readonly #maps = new Map<string, NameMapping[]>();

  /** The lines of maps must come first. */
  add({ line, fields }: HbaLine): void {
    this.#attempt(line, () => {
      if (fields.includes('"')) throw new RuleError('a quote is not closed');
      if (fields[0] === 'map') this.#addMapping(fields);
      else this.#addRule(line, fields);
    });
  }

  /** Returns undefined after a problem, so that the other fields of the line are still checked. */
  #attempt<T>(line: number, parse: () => T): T | undefined {
    try {
      return parse();
    } catch (error) {
      if (!(error instanceof RuleError)) throw error;
      this.problems.push({ line, message: error.message });
      return undefined;
    }
  }

  #addMapping([, name, identity, role, ...rest]: readonly string[]): void {
    if (name === undefined || identity === undefined || role === undefined || rest.length > 0)
      throw new RuleError('a line of a map has the word map, a name, an identity and a role');
    this.#maps.getOrInsert(unquote(name), []).push(parseNameMapping(identity, role));
  }

  #addRule(line: number, [typeText, databaseField, roleField, ...rest]: readonly string[]): void {
    const type = TYPES.get(typeText!);
    if (type === null) return;
    if (type === undefined)
      throw new RuleError(
        typeText!.startsWith('include')
          ? `${typeText} names files, which other machines may not have; put their lines here`
          : 'a line begins with local, host, hostssl, hostnossl or map',
      );
    const host = type === 'local' ? 'all' : rest.shift();
    const mask = type === 'local' || isIP(rest[0] ?? '') === 0 ? undefined : rest.shift();
    const [methodText, ...options] = rest;
    if (databaseField === undefined || roleField === undefined || host === undefined || methodText === undefined)
      throw new RuleError(
        `a rule needs a type, a database, a role${type === 'local' ? '' : ', an address'} and a method`,
      );
    const databases = this.#attempt(line, () => parseList(databaseField, 'database'));
    const roles = this.#attempt(line, () => parseList(roleField, 'role'));
    const address = this.#attempt(line, () =>
      parseAddress(mask === undefined ? host : `${host}/${toPrefixLength(host, mask)}`),
    );
    // PostgreSQL reads `ident` on a Unix socket as `peer`.
    const given = type === 'local' && methodText === 'ident' ? 'peer' : methodText;
    const method = this.#parseMethod(type, given, options);
    if (!databases || !roles || !address) return;
    this.rules.push({ line, type, databases, roles, address, ...method });
    if (given !== method.method) this.translated.push({ line, method: methodText });
  }

  #parseMethod(
    type: AccessRule['type'],
    method: string,
    fields: readonly string[],
  ): Pick<AccessRule, 'method' | 'clientCert' | 'ldap' | 'oauth' | 'map'> {
    const options = parseOptions(method, fields);
    if (method === 'peer' && type !== 'local') throw new RuleError('only local rules can have the method peer');
    const clientCert = parseClientCert(method, options);
    if (clientCert !== null && type !== 'hostssl') throw new RuleError('only hostssl rules can check a certificate');
    if (METHODS_READ_AS_SCRAM.has(method)) return { method: 'scram-sha-256', clientCert };
    const mapName = options.get('map');
    const map = mapName === undefined ? undefined : this.#maps.get(mapName);
    if (mapName !== undefined && map === undefined)
      throw new RuleError(`the map ${mapName} has no line; write \`map ${mapName} IDENTITY ROLE\``);
    return {
      method: method as AccessRule['method'],
      clientCert,
      ...(map && { map }),
      ...(method === 'ldap' && { ldap: parseLdapOptions(options) }),
      ...(method === 'oauth' && { oauth: parseOAuthOptions(options) }),
    };
  }
}

/** No message repeats a value, because a value may be a password. */
function parseOptions(method: string, fields: readonly string[]): MethodOptions {
  const known = METHOD_OPTIONS.get(method);
  if (known === undefined)
    throw new RuleError(
      `the method ${method.split('=')[0]} is not supported; a router has scram-sha-256, md5, cert, ldap, oauth and reject`,
    );
  const entries = fields.flatMap(splitList).map(entry => {
    const [name = '', ...value] = unquote(entry).split('=');
    return [name, value.length === 0 ? null : value.join('=')] as const;
  });
  for (const [name] of entries)
    if (REFUSED_OPTIONS.has(name)) throw new RuleError(`the option ${name} ${REFUSED_OPTIONS.get(name)}`);
  const options = new Map<string, string>();
  for (const [name, value] of entries) {
    if (value === null || ![...known, 'clientcert', 'clientname'].includes(name))
      throw new RuleError(
        `${name} is not an option of the method ${method}; write name=value, with quotes around spaces and commas`,
      );
    // The last value counts, but it cannot weaken the check of a certificate.
    if (name !== 'clientcert' || options.get(name) !== 'verify-full') options.set(name, value);
  }
  return options;
}

function parseClientCert(method: string, options: MethodOptions): AccessRule['clientCert'] {
  const { clientcert = null, clientname = 'CN' } = Object.fromEntries(options);
  if (clientname !== 'CN') throw new RuleError("a router takes a client's name only from the CN of its certificate");
  if (clientcert !== null && clientcert !== 'verify-ca' && clientcert !== 'verify-full')
    throw new RuleError('clientcert is verify-ca or verify-full');
  return method === 'cert' ? 'verify-full' : clientcert;
}

function parseList(field: string, of: 'database' | 'role'): readonly AccessName[] {
  const entries = splitList(field);
  if (entries.length === 0) throw new RuleError(`the list of ${of}s is empty`);
  return entries.map(entry => parseName(entry, of));
}

function parseName(entry: string, of: 'database' | 'role'): AccessName {
  if (entry === 'all') return { kind: 'all' };
  if (of === 'database' && (entry === 'sameuser' || entry === 'samerole' || entry === 'replication'))
    return { kind: entry };
  if (of === 'database' && entry === 'samegroup') return { kind: 'samerole' };
  if (entry.startsWith('@'))
    throw new RuleError(`${entry} names a file, which other machines may not have; list the names or use +group`);
  const isGroup = of === 'role' && entry.startsWith('+');
  const name = entry.slice(isGroup ? 1 : 0).replace(/^"([^"]*)"$/, '$1');
  if (name.startsWith('/'))
    throw new RuleError(
      `${entry} is a regular expression, which a router might read differently from PostgreSQL; list the names or use +group`,
    );
  if (!/^[^"\\\p{Cc}]+$/u.test(name) || Buffer.byteLength(name) > MAX_NAME_BYTES)
    throw new RuleError(`${entry} is not a supported name of a ${of}`);
  if (of === 'role' && OWN_ROLES.includes(name))
    throw new RuleError(`a rule for ${name} could lock out Understudy itself, which manages that role's access`);
  return { kind: isGroup ? 'group' : 'name', name };
}

function parseAddress(text: string): string {
  if (text === 'all') return text;
  const [, address = '', bits] = /^([\da-f.:]+)\/(0|[1-9]\d{0,2})$/i.exec(text) ?? [];
  const family = isIP(address);
  if (family !== 0 && Number(bits) <= (family === 4 ? 32 : 128)) return text;
  throw new RuleError(
    `the address ${text} is neither \`all\` nor a network such as 10.0.0.0/24 (host names, samehost and samenet would differ between machines)`,
  );
}

function toPrefixLength(host: string, mask: string): number {
  const bits = mask.replace(/(\d+)\.?/g, (_, byte: string) => Number(byte).toString(2).padStart(8, '0'));
  if (isIP(host) !== 4 || isIP(mask) !== 4 || !/^1*0*$/.test(bits))
    throw new RuleError(`write ${host} ${mask} in CIDR notation`);
  return bits.lastIndexOf('1') + 1;
}
