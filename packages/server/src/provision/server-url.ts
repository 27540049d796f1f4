// Resolves the postgresql:// URL that `--from` accepts for importing a running server.

import { UnderstudyError } from '@understudy/core/cluster';
import { type Address, listAddresses, parseConnectionUrl, withEnvironmentDefaults } from '@understudy/core/routing';
import { succeeds } from '@understudy/os';
import type { Endpoint } from '@understudy/postgres/client';
import {
  connectAsRouterRole,
  type LibpqTls,
  loadLibpqTls,
  type RouterOptions,
  readPasswordFile,
  tryBothTransports,
} from '@understudy/router';

const PROBE_TIMEOUT_MS = 5_000;

export interface SourceEndpoint extends Endpoint {
  /** True if `sslmode` leaves the choice of TLS to the server, and no login has shown that choice. */
  readonly isTlsGuessed?: boolean;
}

/**
 * Resolves a single-host URL such as `postgresql://user@host:port/database?sslmode=require`, with libpq's variables,
 * password file and certificates. Only the role and the database have another default, `postgres`. Where `sslmode`
 * leaves the choice to the server, connects once to find out. Throws `bad-option`.
 */
export async function resolveServerUrl(
  url: string,
  { env, cwd }: { readonly env: Readonly<Record<string, string | undefined>>; readonly cwd: string },
  warn: (message: string) => void,
  command = 'up',
): Promise<SourceEndpoint> {
  try {
    const parameters = withEnvironmentDefaults(parseConnectionUrl(url), env);
    const [address, other] = listAddresses(parameters) as [Address, ...Address[]];
    if (parameters.host === undefined || other !== undefined)
      throw new TypeError('must name one server, as in postgresql://postgres@127.0.0.1:5432/postgres');
    const { user = 'postgres', dbname: database = 'postgres' } = parameters;
    const locations = { cwd, home: env['HOME'] };
    const { tls, paths } = await loadLibpqTls(parameters, locations);
    if (tls.requiresChannelBinding)
      throw new TypeError(
        'a copy does not support channel_binding=require; write sslmode=verify-full&sslrootcert=system instead',
      );
    const password =
      parameters.password ??
      (await readPasswordFile(parameters, { ...address, database, user }, locations, warn)) ??
      '';
    const { mode, isGuess } = await chooseMode(address, { user, password, database }, tls);
    const { ca: rootCert = null, cert = null, key = null } = paths;
    const endpoint = { ...address, user, password, database, ...(isGuess && { isTlsGuessed: true }) };
    return { ...endpoint, tls: mode === 'disable' ? null : { mode, rootCert, cert, key } };
  } catch (error) {
    if (!(error instanceof TypeError)) throw error;
    throw new UnderstudyError('bad-option', { option: '--from', why: error.message, command });
  }
}

/** Replaces `allow` and `prefer` with the mode that the server accepts. A failure to log in is reported later. */
async function chooseMode(
  address: Address,
  router: RouterOptions['router'],
  tls: LibpqTls,
): Promise<{ readonly mode: Exclude<LibpqTls['mode'], 'allow' | 'prefer'>; readonly isGuess?: boolean }> {
  if (address.host.startsWith('/')) return { mode: 'disable' };
  if (tls.mode !== 'allow' && tls.mode !== 'prefer') return { mode: tls.mode };
  let mode: 'require' | 'disable' = 'require';
  const login = tryBothTransports(tls.mode, async usesTls => {
    mode = usesTls ? 'require' : 'disable';
    const serverTls = { byAddress: {}, otherwise: { ...tls, mode } };
    (await connectAsRouterRole(address, { router, serverTls, connectTimeoutMs: PROBE_TIMEOUT_MS })).end();
  });
  const isGuess = !(await succeeds(login));
  return { mode, isGuess };
}
