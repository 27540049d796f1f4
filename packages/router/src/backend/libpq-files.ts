// Reads the certificates and the password file that connection parameters name, with libpq's defaults.
// Source: https://www.postgresql.org/docs/current/libpq-ssl.html

import { X509Certificate } from 'node:crypto';
import { homedir } from 'node:os';
import { resolve } from 'node:path';
import { createSecureContext } from 'node:tls';
import {
  type Address,
  type ConnectionParameters,
  findInPasswordFile,
  requiresChannelBinding,
} from '@understudy/core/routing';
import { readFile, stat } from '@understudy/os/fs';
import { type LibpqTls, SSL_MODES } from './tls.ts';

/** Where relative paths and the default files are. `home` defaults to the account's home directory. */
export interface FileLocations {
  readonly cwd: string;
  readonly home?: string | undefined;
}

const FILES = {
  ca: ['sslrootcert', 'root.crt'],
  crl: ['sslcrl', 'root.crl'],
  cert: ['sslcert', 'postgresql.crt'],
  key: ['sslkey', 'postgresql.key'],
} as const;

/**
 * Returns the TLS settings, and the paths of the files that they came from. Unlike libpq, it does not overlook a file
 * that is named and missing, which would turn the verification off. Rejects with TypeError.
 */
export async function loadLibpqTls(
  parameters: ConnectionParameters,
  { cwd, home = homedir() }: FileLocations,
): Promise<{ readonly tls: LibpqTls; readonly paths: Partial<Record<keyof typeof FILES, string>> }> {
  const usesSystemRoots = parameters.sslrootcert === 'system';
  const { sslmode = usesSystemRoots ? 'verify-full' : 'prefer', sslpassword } = parameters;
  // This mode of node-postgres is `require` without a root certificate.
  const isUnverified = sslmode === 'no-verify';
  const mode = isUnverified ? 'require' : SSL_MODES.find(each => each === sslmode);
  if (mode === undefined) throw new TypeError(`sslmode may be ${SSL_MODES.join(', ')}, not ${sslmode}`);
  if (usesSystemRoots && mode !== 'verify-full') throw new TypeError('sslrootcert=system needs sslmode=verify-full');
  const binding = requiresChannelBinding(parameters) && { requiresChannelBinding: true as const };
  if (mode === 'disable') return { tls: { mode, ...binding }, paths: {} };
  const contents: Record<string, string> = {};
  const paths: Record<string, string> = {};
  for (const [kind, [parameter, defaultName]] of Object.entries(FILES)) {
    if ((kind === 'ca' && (usesSystemRoots || isUnverified)) || (kind === 'key' && contents['cert'] === undefined))
      continue;
    const named = parameters[parameter];
    const path = named === undefined ? resolve(home, '.postgresql', defaultName) : resolve(cwd, named);
    try {
      contents[kind] = await readFile(path, 'utf8');
      paths[kind] = path;
      if (kind === 'ca') void new X509Certificate(contents[kind]);
    } catch (error) {
      if (named !== undefined || kind === 'key' || kind in paths)
        throw new TypeError(`${parameter} ${path} cannot be read: ${(error as Error).message}`, { cause: error });
    }
  }
  if (mode.startsWith('verify') && !usesSystemRoots && paths['ca'] === undefined)
    throw new TypeError(`sslmode=${mode} needs sslrootcert=FILE, sslrootcert=system or ~/.postgresql/root.crt`);
  const tls: LibpqTls = {
    mode,
    ...contents,
    ...binding,
    ...(sslpassword === undefined ? {} : { passphrase: sslpassword }),
    ...(parameters.ssl_min_protocol_version?.toLowerCase() === 'tlsv1.3' ? { minVersion: 'TLSv1.3' } : {}),
  };
  try {
    if (tls.cert !== undefined || tls.crl !== undefined) createSecureContext(tls);
  } catch (error) {
    throw new TypeError(`sslcert, sslkey or sslcrl cannot be used: ${(error as Error).message}`, { cause: error });
  }
  return { tls, paths };
}

/** Looks a login up in the password file. As in libpq, a file that others may access is ignored, with a warning. */
export async function readPasswordFile(
  { passfile }: ConnectionParameters,
  login: Address & { readonly database: string; readonly user: string },
  { cwd, home = homedir() }: FileLocations,
  warn: (message: string) => void,
): Promise<string | null> {
  const path = passfile === undefined ? resolve(home, '.pgpass') : resolve(cwd, passfile);
  const stats = await stat(path).catch(() => null);
  if (!stats?.isFile()) return null;
  if ((stats.mode & 0o077) === 0)
    return findInPasswordFile(await readFile(path, 'utf8').catch(() => ''), login, login.database, login.user);
  warn(`The password file ${path} is ignored, because others have access to it. Its mode must be 0600 or less.`);
  return null;
}
