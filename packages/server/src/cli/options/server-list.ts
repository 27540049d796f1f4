// Turns the value of `proxy --servers` into addresses, the proxy's own login and TLS settings.

import { userInfo } from 'node:os';
import { ROUTER_ROLE } from '@understudy/core/cluster';
import {
  type Address,
  type ConnectionParameters,
  formatAddress,
  isConnectionUrl,
  listAddresses,
  parseAddresses,
  parseConnectionUrl,
  withEnvironmentDefaults,
} from '@understudy/core/routing';
import { type BackendTls, type LibpqTls, loadLibpqTls, type RouterOptions, readPasswordFile } from '@understudy/router';
import type { CommandContext } from '../context/command-context.ts';

/** The addresses of one URL, or of a run of `host:port` entries. Those have no parameters. */
export interface ServerListEntry {
  readonly addresses: readonly Address[];
  readonly parameters: ConnectionParameters | null;
}

/** Parses URLs, or `host:port` entries, separated by commas. A URL may name several hosts itself. Throws TypeError. */
export function parseServerList(text: string, env: CommandContext['env']): readonly ServerListEntry[] {
  return text.split(/,\s*(?=postgres(?:ql)?:\/\/)/).map(part => {
    if (!isConnectionUrl(part.trim())) {
      if (part.includes('@')) throw new TypeError('a URL must begin with postgresql://');
      const [{ port }] = listAddresses({ port: env['PGPORT'] ?? '' }) as [Address];
      return { addresses: parseAddresses(part, port), parameters: null };
    }
    const parameters = parseConnectionUrl(part.trim());
    return { addresses: listAddresses(withEnvironmentDefaults(parameters, env)), parameters };
  });
}

/** A running proxy reads the password file again every few seconds. */
const shownWarnings = new Set<string>();

/**
 * Determines how the proxy logs in to the servers. Flags come first, then the URLs, `UNDERSTUDY_ROUTER_PASSWORD`, and
 * libpq's variables and files. Without a URL, that variable selects the role of `--setup-sql`. The password is empty if
 * there is none. Rejects with TypeError.
 */
export async function resolveServerLogin(
  entries: readonly ServerListEntry[],
  flags: { readonly routerUser?: string; readonly routerDatabase?: string },
  { env, cwd, terminal }: CommandContext,
): Promise<{ readonly router: RouterOptions['router']; readonly serverTls: BackendTls }> {
  const locations = { cwd, home: env['HOME'] };
  const defaults = withEnvironmentDefaults({}, env);
  const fromUrls = (name: 'user' | 'dbname' | 'password' | 'passfile'): string | undefined => {
    const [value, other] = new Set(entries.flatMap(({ parameters }) => parameters?.[name] ?? []));
    if (other !== undefined) throw new TypeError(`all URLs must have the same ${name}`);
    return value;
  };
  const hasUrl = entries.some(({ parameters }) => parameters !== null);
  const routerPassword = env['UNDERSTUDY_ROUTER_PASSWORD'] || undefined;
  const inherited = hasUrl || routerPassword === undefined ? defaults : {};
  const user = flags.routerUser ?? fromUrls('user') ?? inherited.user ?? (hasUrl ? userInfo().username : ROUTER_ROLE);
  const database = flags.routerDatabase ?? fromUrls('dbname') ?? inherited.dbname ?? (hasUrl ? user : 'postgres');
  const isOtherRole = user !== (fromUrls('user') ?? user);
  let password = (isOtherRole ? undefined : fromUrls('password')) ?? routerPassword ?? defaults.password ?? null;
  const passfile = fromUrls('passfile');
  // Patroni's servers are not known yet, so only a line for any host and port matches.
  const servers = entries.length === 0 ? [{ host: '*', port: 0 }] : entries.flatMap(({ addresses }) => addresses);
  for (const address of servers)
    password ??= await readPasswordFile(
      passfile === undefined ? defaults : { passfile },
      { ...address, database, user },
      locations,
      message => {
        if (!shownWarnings.has(message)) terminal.err(`${message}\n`);
        shownWarnings.add(message);
      },
    );

  const byAddress: Record<string, LibpqTls> = {};
  for (const { addresses, parameters } of entries) {
    const { tls } = await loadLibpqTls({ ...defaults, ...parameters }, locations);
    for (const address of addresses) byAddress[formatAddress(address)] = tls;
  }
  // Patroni names its servers later.
  const otherwise = Object.values(byAddress)[0] ?? (await loadLibpqTls(defaults, locations)).tls;
  return { router: { user, password: password ?? '', database }, serverTls: { byAddress, otherwise } };
}
