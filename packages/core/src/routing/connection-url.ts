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
  channel_binding: 'PGCHANNELBINDING',
} as const;

/** Parameters that choose or secure the server in ways that Understudy lacks, with the values that ask for nothing. */
const UNSUPPORTED: Readonly<Record<string, readonly [variable: string, ...harmless: string[]]>> = {
  sslaccept: ['', 'accept_invalid_certs'],
  sslidentity: [''],
  channelBinding: ['', 'disable', 'prefer'],
  gssencmode: ['PGGSSENCMODE', 'disable', 'prefer'],
  require_auth: ['PGREQUIREAUTH'],
  requirepeer: ['PGREQUIREPEER'],
  requiressl: ['PGREQUIRESSL', '0'],
  sslcertmode: ['PGSSLCERTMODE', 'allow'],
  sslcrldir: ['PGSSLCRLDIR'],
  hostaddr: ['PGHOSTADDR'],
  service: ['PGSERVICE'],
};

/** Replacements for refused parameters. `sslaccept` and `sslidentity` are Prisma's; `channelBinding` is JDBC's. */
const ALTERNATIVES: Readonly<Record<string, string>> = {
  sslidentity: 'sslcert=FILE&sslkey=FILE, in PEM',
  require_auth: 'channel_binding=require, which accepts only SCRAM',
  channelBinding: 'channel_binding=require',
  requiressl: 'sslmode=require',
  sslcertmode: 'sslcert=FILE&sslkey=FILE, or neither',
  sslcrldir: 'sslcrl=FILE',
  hostaddr: 'the address as the host',
  service: "the service's parameters into the URL",
};

/** The `sslmode` for each value of `ssl`, which drivers other than libpq know. Other values are modes themselves. */
const SSL_VALUES: ReadonlyMap<string, string> = new Map(
  Object.entries({ true: 'require', 1: 'require', false: 'disable', 0: 'disable' }),
);

/** Parameters with which ORMs, drivers and providers configure the application's own pool and sessions. */
const FOR_APPLICATION =
  /^(?:schema|currentSchema|search_path|connection_limit|pool(?:_\w+)?|\w+(?:_timeout|Timeout)|\w*statement_cache_\w+|max_\w*connection_lifetime|pgbouncer|prepare\w*|uselibpqcompat|supa|ApplicationName|encoding|charset|serverVersion|[Tt]ime[Zz]one)$/;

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
  if (!isConnectionUrl(url) || !hosts.every(match => match !== null) || dbname?.includes('@'))
    throw new TypeError('the URL is invalid; characters such as @, : and / in a password must be percent-encoded');
  const host = hosts.map(match => match[1] ?? match[2]).join();
  const port = hosts.map(match => match[3] ?? '').join();
  const entries = Object.entries({ user, password, host, port: /\d/.test(port) ? port : '', dbname });
  for (const pair of query.split('&').filter(Boolean)) {
    const [, name, value] = /^([^=]+)=(.*)$/s.exec(pair) ?? [];
    if (name === undefined || value === undefined) throw new TypeError('a parameter of the URL has no value');
    // An explicit sslmode comes later, and so wins.
    if (name === 'ssl') entries.unshift(['sslmode', SSL_VALUES.get(value) ?? value]);
    else entries.push([name, value]);
  }
  const parameters: Record<string, string> = {};
  for (const [name, value] of entries) {
    if (Object.hasOwn(UNSUPPORTED, name)) assertHarmless(name, name, value);
    else if (Object.hasOwn(VARIABLES, name)) Object.assign(parameters, value ? { [name]: decode(value) } : {});
    else if (!IGNORED.test(name) && !FOR_APPLICATION.test(name))
      throw new TypeError(`"${name}" is not a parameter of a PostgreSQL URL; correct or remove it`);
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
    throw new TypeError(
      `${shownAs}=${value} is not supported; write ${ALTERNATIVES[parameter] ?? 'sslmode=verify-full&sslrootcert=FILE'} instead`,
    );
}

/** Fills in missing parameters from the `PG*` variables. Throws TypeError if one of those cannot be obeyed. */
export function withEnvironmentDefaults(parameters: ConnectionParameters, env: Environment): ConnectionParameters {
  for (const [name, [variable]] of Object.entries(UNSUPPORTED)) assertHarmless(name, variable, env[variable]);
  const defaults = Object.entries(VARIABLES).flatMap(([name, variable]) =>
    env[variable] ? [[name, env[variable]]] : [],
  );
  return { ...Object.fromEntries(defaults), ...parameters };
}

/** Throws TypeError for an unknown value. With `prefer`, logins are not bound. */
export function requiresChannelBinding({ channel_binding: value = 'prefer' }: ConnectionParameters): boolean {
  if (!['disable', 'prefer', 'require'].includes(value))
    throw new TypeError(`channel_binding may be disable, prefer or require, not ${value}`);
  return value === 'require';
}

/** Returns the servers that the parameters name. One port applies to all hosts. Throws TypeError. */
export function listAddresses({ host = '', port = '' }: ConnectionParameters): readonly Address[] {
  const [hosts, ports] = [host.split(','), port.split(',')];
  if (ports.length !== 1 && ports.length !== hosts.length) throw new TypeError('each host needs one port');
  return hosts.map((name, i) => {
    const text = ports[ports.length === 1 ? 0 : i] || String(DEFAULT_PORT);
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
    const fields = pattern.exec(line)?.slice(1) ?? [];
    const password = fields.pop();
    if (password !== undefined && fields.every((each, i) => each === '*' || unescaped(each) === wanted[i]))
      return unescaped(password);
  }
  return null;
}
