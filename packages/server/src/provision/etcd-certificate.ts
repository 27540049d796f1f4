// Keeps the TLS certificates of the etcd connection up to date with their files.

import type { EtcdStore, EtcdStoreOptions, EtcdTls } from '@understudy/store/etcd';
import { watchFiles } from '../cluster-dir/watch-files.ts';
import { readEtcdTlsFiles, type ServiceSettings } from '../settings/service.ts';

type EtcdSettings = Pick<ServiceSettings, 'etcd' | 'etcdTls'>;

/**
 * Returns the etcd options with the current contents of the certificate files. If the files cannot be read, the options
 * keep the certificates that were read when the settings were loaded.
 */
export async function etcdOptionsWithCurrentCertificates({ etcd, etcdTls }: EtcdSettings): Promise<EtcdStoreOptions> {
  if (etcdTls === null) return etcd;
  try {
    return { ...etcd, tls: await readEtcdTlsFiles(etcdTls) };
  } catch {
    return etcd;
  }
}

/**
 * Watches the certificate and CA files, and uses renewed certificates for new connections. If etcd rejects the renewed
 * certificates, `warn` is called and the previous certificates stay in use. Returns a function that stops watching.
 */
export function watchEtcdCertificate(
  store: Pick<EtcdStore, 'useTls'>,
  { etcd, etcdTls }: EtcdSettings,
  warn: (message: string) => void,
  intervalMs?: number,
): () => void {
  if (etcdTls === null || etcd.tls === null) return () => undefined;
  return watchFiles<EtcdTls>(etcd.tls, {
    read: () => readEtcdTlsFiles(etcdTls),
    apply: tls => store.useTls(tls),
    warn: reason => warn(`the previous certificate stays in use for etcd: ${reason}`),
    ...(intervalMs === undefined ? {} : { intervalMs }),
  });
}
