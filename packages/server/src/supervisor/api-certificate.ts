// Gives the API of a service its certificate, and keeps that in step with the files.

import type { Settings } from '@understudy/core/cluster';
import { isLoopback } from '@understudy/core/routing';
import type { Hono } from 'hono';
import { type ApiServer, type ApiTlsCredentials, serveApi } from '../api/serve.ts';
import { clusterPaths } from '../cluster-dir/paths.ts';
import { loadRouterCertificate } from '../cluster-dir/tls.ts';
import { watchFiles } from '../cluster-dir/watch-files.ts';
import { readTlsFiles, type TlsFiles } from '../settings/service.ts';

export interface ServiceApiOptions {
  /** The address to bind. */
  readonly host: string;
  readonly port: number;
  /** Returns the present settings, because a reload can name another certificate for the router. */
  readonly getSettings: () => Settings;
  readonly machineTls: TlsFiles | null;
  /** The service's directory. */
  readonly directory: string;
  readonly tokenSource: { readonly token: string } | null;
  readonly warn: (message: string) => void;
}

/**
 * Serves only HTTPS with `httpTls: machine`, and otherwise only plain HTTP on a loopback address. Any other address
 * gets both, with the machine's certificate or else the router's. Throws `port-taken` or `bad-config`.
 */
export async function serveServiceApi(app: Hono, options: ServiceApiOptions): Promise<ApiServer> {
  const { getSettings, machineTls, directory, tokenSource, warn } = options;
  const { httpTls, httpAllowPlain } = getSettings();
  if (httpTls === 'off' && isLoopback(options.host)) return await serveApi(app, options, null, tokenSource);
  const read = (): Promise<ApiTlsCredentials> =>
    machineTls ? loadApiTls(machineTls) : loadRouterCertificate(getSettings(), clusterPaths(directory).tls, Date.now());
  const tls = await read().catch((error: Error) => {
    if (httpTls === 'machine') throw error;
    // Health checks and local commands need no certificate, so its lack must not keep the database from starting.
    warn(`The API has no certificate yet, so other machines cannot use HTTPS: ${error.message}`);
    return { cert: '', key: '' };
  });
  const plain = httpTls === 'machine' ? undefined : httpAllowPlain ? 'with-token' : 'without-token';
  const api = await serveApi(app, options, { ...tls, plain }, tokenSource);
  const stopWatching = watchApiCertificate(api, read, tls, warn);
  return {
    ...api,
    close: () => {
      stopWatching();
      return api.close();
    },
  };
}

/** Reads and validates the API's certificate and key. Throws `bad-config`. */
export async function loadApiTls(files: TlsFiles): Promise<ApiTlsCredentials> {
  const { cert, key } = await readTlsFiles(files);
  return { cert, key };
}

/**
 * Calls `read` regularly, and uses a renewed certificate for new connections. An unreadable or invalid certificate is
 * reported to `warn`. Returns a function that stops watching.
 */
export function watchApiCertificate(
  api: Pick<ApiServer, 'replaceCertificate'>,
  read: () => Promise<ApiTlsCredentials>,
  current: ApiTlsCredentials,
  warn: (message: string) => void,
): () => void {
  return watchFiles(current, {
    read,
    apply: tls => api.replaceCertificate(tls),
    warn: reason => warn(`The API goes on with its certificate as it was: ${reason}`),
  });
}
