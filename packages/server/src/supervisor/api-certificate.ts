import type { ApiServer, ApiTlsCredentials } from '../api/index.ts';
import { watchFiles } from '../cluster-dir/watch-files.ts';
import { readTlsFiles, type TlsFiles } from '../settings/service.ts';

/** Reads and validates the API's certificate and key. Throws `bad-config`. */
export async function loadApiTls(files: TlsFiles): Promise<ApiTlsCredentials> {
  const { cert, key } = await readTlsFiles(files);
  return { cert, key };
}

/**
 * Watches the certificate files and uses a renewed certificate for new connections. An unreadable or invalid
 * certificate is reported to `warn`. Returns a function that stops watching.
 */
export function watchApiCertificate(
  api: Pick<ApiServer, 'replaceCertificate'>,
  files: TlsFiles,
  current: ApiTlsCredentials,
  warn: (message: string) => void,
): () => void {
  return watchFiles(current, {
    read: () => loadApiTls(files),
    apply: tls => api.replaceCertificate(tls),
    warn: reason => warn(`The API goes on with its certificate as it was: ${reason}`),
  });
}
