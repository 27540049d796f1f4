// Creates a cluster's certificate authority, and issues certificates for its machines and its router.

import { randomBytes, webcrypto } from 'node:crypto';
import { isIP } from 'node:net';
import 'reflect-metadata';
import {
  AuthorityKeyIdentifierExtension,
  BasicConstraintsExtension,
  ExtendedKeyUsage,
  ExtendedKeyUsageExtension,
  KeyUsageFlags,
  KeyUsagesExtension,
  PemConverter,
  SubjectAlternativeNameExtension,
  SubjectKeyIdentifierExtension,
  X509Certificate,
  X509CertificateGenerator,
} from '@peculiar/x509';

const ALGORITHM = { name: 'ECDSA', namedCurve: 'P-256', hash: 'SHA-256' } as const;
const DAY_MS = 86_400_000;
const AUTHORITY_VALIDITY_DAYS = 3650;
/**
 * The router's certificate is valid for as long as the CA. The router's key is stored beside the CA's key, so an
 * attacker who obtains the router's key also obtains the CA's. A shorter validity would therefore add no security, and
 * would risk an outage at expiry.
 */
const ROUTER_VALIDITY_DAYS = AUTHORITY_VALIDITY_DAYS;
/** Short enough that renewal stays routine, and long enough that a renewal can be a few months late. */
const MACHINE_VALIDITY_DAYS = 397;

/** A certificate with its private key, in PEM format. */
export interface CertificateWithKey {
  readonly cert: string;
  readonly key: string;
}

/** Creates a self-signed CA for one cluster. A certificate issued by this CA proves membership in the cluster. */
export async function createCertificateAuthority(clusterName: string, nowMs: number): Promise<CertificateWithKey> {
  const keys = await generateKeyPair();
  const certificate = await X509CertificateGenerator.createSelfSigned({
    serialNumber: serialNumber(),
    name: `O=Understudy, CN=cluster ${clusterName}`,
    ...validityPeriod(nowMs, AUTHORITY_VALIDITY_DAYS),
    signingAlgorithm: ALGORITHM,
    keys,
    extensions: [
      new BasicConstraintsExtension(true, 0, true),
      new KeyUsagesExtension(KeyUsageFlags.keyCertSign | KeyUsageFlags.cRLSign, true),
      await SubjectKeyIdentifierExtension.create(keys.publicKey),
    ],
  });
  return toPem(certificate, keys.privateKey);
}

/** Issues a router certificate for the given host names and addresses. The first name becomes the common name. */
export async function issueRouterCertificate(
  authority: CertificateWithKey,
  names: readonly string[],
  nowMs: number,
): Promise<CertificateWithKey> {
  return issue(authority, { subject: `CN=${names[0] ?? 'localhost'}`, names, days: ROUTER_VALIDITY_DAYS }, nowMs);
}

/**
 * Issues the certificate with which an etcd node talks to the others. Its authority must not be the cluster's, because
 * etcd applies no roles to a peer. Nothing watches this certificate's expiry, so it lasts as long as its authority.
 */
export async function issueEtcdPeerCertificate(
  authority: CertificateWithKey,
  names: readonly string[],
  nowMs: number,
): Promise<CertificateWithKey> {
  return issue(authority, { subject: 'O=Understudy, OU=etcd peer', names, days: AUTHORITY_VALIDITY_DAYS }, nowMs);
}

/**
 * Issues one machine's certificate, usable for both TLS servers and TLS clients, and valid for the machine's address
 * and for localhost. The certificate has no common name, because etcd's JSON gateway rejects client certificates that
 * have one.
 */
export async function issueMachineCertificate(
  authority: CertificateWithKey,
  address: string,
  nowMs: number,
  otherNames: readonly string[] = [],
): Promise<CertificateWithKey> {
  const names = [...new Set([address, ...otherNames, 'localhost', '127.0.0.1', '::1'])];
  return issue(authority, { subject: `O=Understudy, OU=${address}`, names, days: MACHINE_VALIDITY_DAYS }, nowMs);
}

/** Returns the same certificate with a new validity period. The key stays, so that only one file has to change. */
export async function renewMachineCertificate(
  authority: CertificateWithKey,
  cert: string,
  nowMs: number,
): Promise<string> {
  const { subject, issuer, publicKey, extensions, notBefore } = new X509Certificate(cert);
  const renewed = await X509CertificateGenerator.create({
    serialNumber: serialNumber(),
    subject,
    issuer,
    ...validityPeriod(nowMs, MACHINE_VALIDITY_DAYS),
    // A clock that is wrongly ahead must not yield a certificate that is not valid yet.
    notBefore,
    signingAlgorithm: ALGORITHM,
    publicKey,
    signingKey: await importSigningKey(authority),
    extensions,
  });
  return `${renewed.toString('pem')}\n`;
}

/** Returns the host names and addresses for which a certificate is valid. */
export function getSubjectAltNames(cert: string): ReadonlySet<string> {
  const extension = new X509Certificate(cert).getExtension(SubjectAlternativeNameExtension);
  return new Set(extension?.names.items.map(item => item.value) ?? []);
}

interface CertificateRequest {
  readonly subject: string;
  readonly names: readonly string[];
  readonly days: number;
}

async function issue(
  authority: CertificateWithKey,
  { subject, names, days }: CertificateRequest,
  nowMs: number,
): Promise<CertificateWithKey> {
  const ca = new X509Certificate(authority.cert);
  const keys = await generateKeyPair();
  const certificate = await X509CertificateGenerator.create({
    serialNumber: serialNumber(),
    subject,
    issuer: ca.subject,
    ...validityPeriod(nowMs, days),
    signingAlgorithm: ALGORITHM,
    publicKey: keys.publicKey,
    signingKey: await importSigningKey(authority),
    extensions: [
      new BasicConstraintsExtension(false, undefined, true),
      new KeyUsagesExtension(KeyUsageFlags.digitalSignature, true),
      new ExtendedKeyUsageExtension([ExtendedKeyUsage.serverAuth, ExtendedKeyUsage.clientAuth]),
      new SubjectAlternativeNameExtension(names.map(value => ({ type: isIP(value) === 0 ? 'dns' : 'ip', value }))),
      await AuthorityKeyIdentifierExtension.create(ca.publicKey),
    ],
  });
  return toPem(certificate, keys.privateKey);
}

async function importSigningKey({ key }: CertificateWithKey): Promise<webcrypto.CryptoKey> {
  return await webcrypto.subtle.importKey('pkcs8', PemConverter.decodeFirst(key), ALGORITHM, false, ['sign']);
}

async function generateKeyPair(): Promise<webcrypto.CryptoKeyPair> {
  return (await webcrypto.subtle.generateKey(ALGORITHM, true, ['sign', 'verify'])) as webcrypto.CryptoKeyPair;
}

/** The validity starts a day in the past to allow for clock skew. */
function validityPeriod(nowMs: number, days: number): { readonly notBefore: Date; readonly notAfter: Date } {
  return { notBefore: new Date(nowMs - DAY_MS), notAfter: new Date(nowMs + days * DAY_MS) };
}

/** Returns a random, positive serial number. */
function serialNumber(): string {
  return randomBytes(16).toString('hex').replace(/^./, '5');
}

async function toPem(certificate: X509Certificate, key: webcrypto.CryptoKey): Promise<CertificateWithKey> {
  const pkcs8 = await webcrypto.subtle.exportKey('pkcs8', key);
  return { cert: `${certificate.toString('pem')}\n`, key: `${PemConverter.encode(pkcs8, 'PRIVATE KEY')}\n` };
}
