// Loads or generates the TLS certificate that the router presents to clients.

import { hostname, networkInterfaces } from 'node:os';
import { join } from 'node:path';
import { createSecureContext } from 'node:tls';
import { type Settings, UnderstudyError } from '@understudy/core/cluster';
import { isLoopback } from '@understudy/core/routing';
import { isAccessible, SerialQueue } from '@understudy/os';
import { chmod, mkdir, readFile } from '@understudy/os/fs';
import { assertUsableCertificate, parseCertificates } from '@understudy/postgres/client';
import type { ClientTlsOptions } from '@understudy/proxy';
import { writeFileDurably } from '@understudy/store';
import type { CertificateWithKey } from '../certificates/authority.ts';

const WILDCARD_ADDRESSES: ReadonlySet<string> = new Set(['0.0.0.0', '::', '*']);

/** Returns true if the address stands for all interfaces. */
export function isWildcardAddress(host: string): boolean {
  return WILDCARD_ADDRESSES.has(host);
}

/**
 * Returns the router's certificate, key and client CA, or null if the router does not offer TLS. Throws
 * `bad-certificate`.
 */
export async function loadRouterTls(
  settings: Settings,
  directory: string,
  nowMs: number,
): Promise<ClientTlsOptions | null> {
  const { tls, host } = settings;
  const { mode, cert, clientCa } = tls;
  const isTlsEnabled = mode !== 'off' && (mode !== 'auto' || cert !== null || clientCa !== null || !isLoopback(host));
  if (!isTlsEnabled) return null;
  const keyPair = await loadRouterCertificate(settings, directory, nowMs);
  const tlsOptions = {
    ...keyPair,
    clientCa: clientCa === null ? null : await readPem(clientCa),
    isClientCertOptional: tls.clientCert === 'by-rule',
    required: mode === 'require',
  };
  try {
    if (tlsOptions.clientCa !== null && parseCertificates(tlsOptions.clientCa).length === 0)
      throw new Error(`${clientCa} holds no certificate`);
    createSecureContext({
      cert: tlsOptions.cert,
      key: tlsOptions.key,
      ...(tlsOptions.clientCa === null ? {} : { ca: tlsOptions.clientCa }),
    });
  } catch (error) {
    throw new UnderstudyError(
      'bad-certificate',
      { path: cert ?? directory, why: (error as Error).message },
      { cause: error },
    );
  }
  return tlsOptions;
}

/** The router and the API take turns, or the files could hold one's key and the other's certificate. */
const generations = new SerialQueue();

/** Returns the configured or generated certificate, even if the router offers no TLS. Throws `bad-certificate`. */
export async function loadRouterCertificate(
  { tls: { cert, key }, host, httpHost, cluster }: Settings,
  directory: string,
  nowMs: number,
): Promise<CertificateWithKey> {
  const keyPair =
    cert !== null && key !== null
      ? { cert: await readPem(cert), key: await readPem(key) }
      : await generations.run(() => ensureGeneratedCertificate(directory, cluster, [host, httpHost], nowMs));
  try {
    assertUsableCertificate(keyPair);
  } catch (error) {
    throw new UnderstudyError(
      'bad-certificate',
      { path: cert ?? directory, why: (error as Error).message },
      { cause: error },
    );
  }
  return keyPair;
}

/** Returns the paths of the certificates that `loadRouterTls` uses. The files might not exist if TLS is off. */
export function listRouterCertificatePaths({ tls }: Settings, directory: string): readonly string[] {
  return [tls.cert ?? join(directory, 'server.crt'), ...(tls.clientCa === null ? [] : [tls.clientCa])];
}

/** True if an authority in the PEM text `pem` is in `otherPem` too, or was issued by an authority in `otherPem`. */
export function hasOverlappingAuthority(pem: string, otherPem: string): boolean {
  const others = parseCertificates(otherPem);
  return parseCertificates(pem).some(own =>
    others.some(({ publicKey }) => own.publicKey.equals(publicKey) || own.verify(publicKey)),
  );
}

async function readPem(path: string): Promise<string> {
  try {
    return await readFile(path, 'utf8');
  } catch (error) {
    throw new UnderstudyError('bad-certificate', { path, why: (error as Error).message }, { cause: error });
  }
}

/**
 * Returns a certificate signed by the cluster's own certificate authority (CA). The CA and the certificate are
 * generated on first use. The certificate is regenerated when the machine gets a new name or address.
 */
async function ensureGeneratedCertificate(
  directory: string,
  cluster: string,
  hosts: readonly string[],
  nowMs: number,
): Promise<CertificateWithKey> {
  const { createCertificateAuthority, issueRouterCertificate, getSubjectAltNames } = await import(
    '../certificates/authority.ts'
  );
  if (!(await isAccessible(directory))) await mkdir(directory, { recursive: true });
  // Make the directory world-readable, because clients need to copy the CA certificate. The private key files have mode
  // 0600.
  await chmod(directory, 0o755);
  const authority = await loadOrCreateCertificate(
    directory,
    'ca',
    () => true,
    () => createCertificateAuthority(cluster, nowMs),
  );
  const names = listLocalNames(hosts);
  return loadOrCreateCertificate(
    directory,
    'server',
    cert => names.every(name => getSubjectAltNames(cert).has(name)),
    () => issueRouterCertificate(authority, names, nowMs),
  );
}

async function loadOrCreateCertificate(
  directory: string,
  name: string,
  isValid: (cert: string) => boolean,
  create: () => Promise<CertificateWithKey>,
): Promise<CertificateWithKey> {
  const [certPath, keyPath] = [join(directory, `${name}.crt`), join(directory, `${name}.key`)];
  if ((await isAccessible(certPath)) && (await isAccessible(keyPath))) {
    const found = { cert: await readPem(certPath), key: await readPem(keyPath) };
    try {
      if (isValid(found.cert)) return found;
    } catch (error) {
      throw new UnderstudyError('bad-certificate', { path: certPath, why: (error as Error).message }, { cause: error });
    }
  }
  const created = await create();
  await writeFileDurably(keyPath, created.key, 0o600);
  await writeFileDurably(certPath, created.cert, 0o644);
  return created;
}

/** Returns the names and addresses by which clients may reach this machine. */
function listLocalNames(hosts: readonly string[]): readonly string[] {
  const addresses = Object.values(networkInterfaces()).flatMap(list =>
    (list ?? []).filter(a => a.scopeid === undefined || a.scopeid === 0),
  );
  const names = ['localhost', hostname(), '127.0.0.1', '::1', ...addresses.map(({ address }) => address)];
  return [...new Set([...names, ...hosts.filter(host => !isWildcardAddress(host))])];
}
