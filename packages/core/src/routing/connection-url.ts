// Reads connection URLs and password files as libpq does.
// Source: https://www.postgresql.org/docs/current/libpq-connect.html#LIBPQ-CONNSTRING-URIS

import { type Address, DEFAULT_PORT } from './address.ts';

/** The parameters that Understudy obeys, with the environment variables that supply their defaults. */
const VARIABLES = {
  host: 'PGHOST',
  port: 'PGPORT',
  dbname: 'PGDATABASE',
  user: 'PGUSER',
  password: 'PGPASSWORD',
  passfile: 'PGPASSFILE',
  sslmode: 'PGSSLMODE',
  sslrootcert: 'PGSSLROOTCERT',
  sslcrl: 'PGSSLCRL',
  sslcert: 'PGSSLCERT',
  sslkey: 'PGSSLKEY',
  sslpassword: '',
  ssl_min_protocol_version: 'PGSSLMINPROTOCOLVERSION',
} as const;

/** Parameters that choose or secure the server in ways that Understudy lacks, with the values that ask for nothing. */
const UNSUPPORTED: Readonly<Record<string, readonly [variable: string, ...harmless: string[]]>> = {
  channel_binding: ['PGCHANNELBINDING', 'disable', 'prefer'],
  gssencmode: ['PGGSSENCMODE', 'disable', 'prefer'],
  require_auth: ['PGREQUIREAUTH'],
  requirepeer: ['PGREQUIREPEER'],
  requiressl: ['PGREQUIRESSL', '0'],
  sslcertmode: ['PGSSLCERTMODE', 'allow'],
  sslcrldir: ['PGSSLCRLDIR'],
  hostaddr: ['PGHOSTADDR'],
  service: ['PGSERVICE'],
};

/** Parameters that concern only an application's own sessions, or that tune the socket. */
const IGNORED =
  /^(?:(?:fallback_)?application_name|options|client_encoding|connect_timeout|keepalives\w*|tcp_user_timeout|target_session_attrs|load_balance_hosts|sslnegotiation|sslsni|sslcompression)$/;

export type ConnectionParameters = Readonly<Partial<Record<keyof typeof VARIABLES, string>>>;
export type Environment = Readonly<Record<string, string | undefined>>;

export const isConnectionUrl = (text: string): boolean => /^postgres(?:ql)?:\/\//.test(text);

/**
 * Returns the parameters that a `postgresql://` URL sets. Several hosts and ports are separated by commas.
 * @throws TypeError, whose message does not contain the password.
 */
export function parseConnectionUrl(url: string): ConnectionParameters {
  const [, user, password, hostList = '', dbname, query = ''] =
    /^postgres(?:ql)?:\/\/(?:([^:@/]*)(?::([^@/]*))?@)?([^/?]*)(?:\/([^?]*))?(?:\?(.*))?$/s.exec(url) ?? [];
  const hosts = hostList.split(',').map(text => /^(?:\[([^\]]+)\]|([^:@[\]]*))(?::(\d*))?$/.exec(text));
  if (!isConnectionUrl(url) || hosts.includes(null) || dbname?.includes('@'))
    throw new TypeError('the URL is invalid; characters such as @, : and / in a password must be percent-encoded');
  const host = hosts.map(match => match![1] ?? match![2]).join();
  const port = hosts.map(match => match![3] ?? '').join();
  const entries = Object.entries({ user, password, host, port: /\d/.test(port) ? port : '', dbname });
  for (const pair of query.split('&').filter(Boolean)) {
    const [, name, value] = /^([^=]+)=(.*)$/s.exec(pair) ?? [];
    if (name === undefined) throw new TypeError('a parameter of the URL has no value');
    entries.push(pair === 'ssl=true' ? ['sslmode', 'require'] : [name, value]);
  }
  const parameters: Record<string, string> = {};
  for (const [name, value] of entries) {
    if (Object.hasOwn(UNSUPPORTED, name)) assertHarmless(name, name, value);
    else if (Object.hasOwn(VARIABLES, name)) Object.assign(parameters, value ? { [name]: decode(value) } : {});
    else if (!IGNORED.test(name)) throw new TypeError(`"${name}" is not a parameter of a PostgreSQL URL`);
  }
  return parameters;
}

function decode(text: string): string {
  try {
    return decodeURIComponent(text);
  } catch {
    throw new TypeError('the URL is invalid; a percent sign must be written as %25');
  }
}

function assertHarmless(parameter: string, shownAs: string, value: string | undefined): void {
  if (value && !UNSUPPORTED[parameter]!.slice(1).includes(value))
    throw new TypeError(`${shownAs}=${value} is not supported`);
}

/** Fills in missing parameters from the `PG*` variables. Throws TypeError if one of those cannot be obeyed. */
export function withEnvironmentDefaults(parameters: ConnectionParameters, env: Environment): ConnectionParameters {
  for (const [name, [variable]] of Object.entries(UNSUPPORTED)) assertHarmless(name, variable, env[variable]);
  const defaults = Object.entries(VARIABLES).flatMap(([name, variable]) =>
    env[variable] ? [[name, env[variable]]] : [],
  );
  return { ...Object.fromEntries(defaults), ...parameters };
}

/** Returns only the TLS parameters, from a URL's query or else from the environment. */
export function readTlsParameters(query: { get(name: string): string | null }, env: Environment): ConnectionParameters {
  const entries = Object.entries(VARIABLES).map(([name, variable]) => [name, query.get(name) || env[variable]]);
  return Object.fromEntries(entries.filter(([name, value]) => name!.startsWith('ssl') && value));
}

/** Returns the servers that the parameters name. One port applies to all hosts. Throws TypeError. */
export function listAddresses({ host = '', port = '' }: ConnectionParameters): readonly Address[] {
  const [hosts, ports] = [host.split(','), port.split(',')];
  if (ports.length !== 1 && ports.length !== hosts.length) throw new TypeError('each host needs one port');
  return hosts.map((name, i) => {
    const text = ports[ports.length === 1 ? 0 : i]! || String(DEFAULT_PORT);
    if (!/^\d+$/.test(text) || Number(text) < 1 || Number(text) > 65_535) throw new TypeError('a port is invalid');
    return { host: name || 'localhost', port: Number(text) };
  });
}

/**
 * Returns the password of the first matching line of a password file.
 * Source: https://www.postgresql.org/docs/current/libpq-pgpass.html
 */
export function findInPasswordFile(
  text: string,
  { host, port }: Address,
  database: string,
  user: string,
): string | null {
  const field = String.raw`((?:\\.|[^:\\])*)`;
  const pattern = new RegExp(`^(?!#)${Array(5).fill(field).join(':')}`);
  const unescaped = (value: string): string => value.replaceAll(/\\(.)/g, '$1');
  const wanted = [host, String(port), database, user];
  for (const line of text.split(/\r?\n/)) {
    const fields = pattern.exec(line)?.slice(1);
    if (fields && wanted.every((value, i) => fields[i] === '*' || unescaped(fields[i]!) === value))
      return unescaped(fields[4]!);
  }
  return null;
}
