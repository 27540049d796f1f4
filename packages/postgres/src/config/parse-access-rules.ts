// Parses the cluster's access rules. The syntax is that of pg_hba.conf, without the parts that a router cannot enforce
// or that would mean different things on different machines.

import { isIP } from 'node:net';
import { type AccessName, type AccessRule, MAX_NAME_BYTES, OWN_ROLES, UnderstudyError } from '@understudy/core/cluster';

/** The text is part of the cluster state, which every change of the state rewrites. */
const MAX_TEXT_BYTES = 32 * 1024;

const NEEDS_PASSWORD = 'is not supported, because the router could not log in to the servers for such a client';
const UNSUPPORTED_METHODS: ReadonlyMap<string, string> = new Map([
  ['trust', 'is not supported, because the servers would have to admit the router without any proof'],
  ['password', 'is not supported, because it sends the password in clear text; use scram-sha-256'],
  ...['peer', 'ident', 'ldap', 'radius', 'pam', 'bsd', 'gss', 'sspi', 'oauth'].map(
    method => [method, NEEDS_PASSWORD] as const,
  ),
]);

/** A comment, a field (white space may follow a comma), or a quote without its partner. */
const TOKEN = /#.*|(?:"[^"]*"|,\s*|[^\s",#])+|"/g;
const LIST_ENTRY = /(?:"[^"]*"|[^,\s])+/g;

class RuleError extends Error {}

/** Throws `bad-access-rules`, with the number of the first bad line and the reason. */
export function parseAccessRules(text: string): readonly AccessRule[] {
  if (Buffer.byteLength(text) > MAX_TEXT_BYTES)
    throw new UnderstudyError('bad-access-rules', { why: `they are longer than ${MAX_TEXT_BYTES} bytes` });
  return text.split(/\r?\n/).flatMap((line, index) => {
    const fields = (line.match(TOKEN) ?? []).filter(field => !field.startsWith('#'));
    try {
      if (line.endsWith('\\')) throw new RuleError('continuation lines are not supported');
      return fields.length === 0 ? [] : [parseRule(fields, index + 1)];
    } catch (error) {
      if (!(error instanceof RuleError)) throw error;
      throw new UnderstudyError('bad-access-rules', { why: `line ${index + 1}: ${error.message}` });
    }
  });
}

function parseRule(fields: readonly string[], line: number): AccessRule {
  if (fields.includes('"')) throw new RuleError('a quote is not closed');
  const [type, databases, roles, host, ...rest] = fields;
  if (type === 'local') throw new RuleError('`local` rules cannot apply, because the router has no Unix socket');
  if (type !== 'host' && type !== 'hostssl' && type !== 'hostnossl')
    throw new RuleError(`a rule begins with host, hostssl or hostnossl, not ${type}`);
  const mask = isIP(rest[0] ?? '') === 0 ? undefined : rest.shift();
  const [methodText, ...options] = rest;
  if (databases === undefined || roles === undefined || host === undefined || methodText === undefined)
    throw new RuleError('a rule needs a type, a database, a role, an address and a method');
  const method = parseMethod(methodText);
  const clientCert = parseOptions(options, method);
  if (clientCert !== null && type !== 'hostssl') throw new RuleError('only hostssl rules can check a certificate');
  return {
    line,
    type,
    databases: parseList(databases, 'database'),
    roles: parseList(roles, 'role'),
    address: parseAddress(mask === undefined ? host : `${host}/${toPrefixLength(host, mask)}`),
    method,
    clientCert,
  };
}

function parseMethod(text: string): AccessRule['method'] {
  if (text === 'scram-sha-256' || text === 'md5' || text === 'cert' || text === 'reject') return text;
  const reason = UNSUPPORTED_METHODS.get(text) ?? 'is none of scram-sha-256, md5, cert and reject';
  throw new RuleError(`the method ${text} ${reason}`);
}

function parseOptions(options: readonly string[], method: AccessRule['method']): AccessRule['clientCert'] {
  const other = options.find(option => !/^clientcert=verify-(ca|full)$/.test(option));
  if (other !== undefined)
    throw new RuleError(`the option ${other} is not supported; only clientcert=verify-ca and verify-full are`);
  if (method === 'cert' || options.includes('clientcert=verify-full')) return 'verify-full';
  return options.length > 0 ? 'verify-ca' : null;
}

function parseList(field: string, of: 'database' | 'role'): readonly AccessName[] {
  const entries = field.match(LIST_ENTRY) ?? [];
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
