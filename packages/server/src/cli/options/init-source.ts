// Turns the URL of `init --from postgresql://…` into the settings and files with which the first member imports it.

import { formatSourceAddress, UnderstudyError } from '@understudy/core/cluster';
import { parseConnectionUrl, withEnvironmentDefaults } from '@understudy/core/routing';
import { readFileSync } from '@understudy/os/fs';
import type { SecretFiles } from '../../machine/config-files.ts';
import { type ImportSource, inspectImportSource } from '../../provision/import-checks.ts';
import { resolveServerUrl } from '../../provision/server-url.ts';
import type { CommandContext } from '../context/command-context.ts';

export interface InitSource {
  /** The URL has no password, and names the TLS files among `files`. */
  readonly restore: { readonly from: string; readonly passwordFile: string };
  readonly files: SecretFiles;
  /** Null if this machine cannot log in. */
  readonly server: ImportSource | null;
}

const TLS_FILES = [
  ['rootCert', 'sslrootcert', 'source-ca.crt'],
  ['cert', 'sslcert', 'source.crt'],
  ['key', 'sslkey', 'source.key'],
] as const;

/**
 * Resolves the URL with this machine's variables and files. The server must answer unless `isMajorKnown`, because all
 * members need its version. Throws `bad-option` or `server-uncopyable`.
 */
export async function resolveInitSource(
  url: string,
  context: CommandContext,
  isMajorKnown: boolean,
): Promise<InitSource> {
  const warn = (message: string): void => context.terminal.err(`${message}\n`);
  const endpoint = await resolveServerUrl(url, context, warn, 'init');
  const server = await inspectImportSource(endpoint).catch((error: unknown) => {
    if (!(error instanceof UnderstudyError)) throw error;
    const why = `${error.details['why']}. If only the first member can log in there, name the version with --postgres`;
    if (!isMajorKnown) throw new UnderstudyError('server-uncopyable', { server: formatSourceAddress(endpoint), why });
    warn(`This machine cannot log in (${error.details['why']}), so only the first member checks that server.`);
    return null;
  });
  const { host, port, user = '', database = '', password, tls } = endpoint;
  const { sslmode, sslrootcert } = withEnvironmentDefaults(parseConnectionUrl(url), context.env);
  const query = new URLSearchParams({ ...(sslmode && { sslmode }), ...(sslrootcert === 'system' && { sslrootcert }) });
  const files: SecretFiles = { 'source.password': password };
  for (const [field, parameter, name] of TLS_FILES) {
    const path = tls && 'mode' in tls ? tls[field] : null;
    if (path === null) continue;
    files[name] = readFileSync(path, 'utf8');
    query.set(parameter, name);
  }
  const address = host.includes(':') ? `[${host}]` : encodeURIComponent(host);
  const from = `postgresql://${encodeURIComponent(user)}@${address}:${port}/${encodeURIComponent(database)}?${query}`;
  return { restore: { from: from.replace(/\?$/, ''), passwordFile: 'source.password' }, files, server };
}
