// Computes the channel binding data for SCRAM-SHA-256-PLUS logins to the proxy.

import { createHash } from 'node:crypto';
import 'reflect-metadata';
import { X509Certificate } from '@peculiar/x509';

/**
 * Returns the `tls-server-end-point` channel binding data (RFC 5929 §4.1), which is a hash of the certificate. The hash
 * algorithm is the one in the certificate's signature, except that SHA-256 replaces MD5 and SHA-1. Returns null if the
 * signature has no separate hash algorithm (Ed25519), in which case channel binding cannot be offered.
 */
export function computeChannelBindingData(pem: string): Buffer | null {
  const certificate = new X509Certificate(pem);
  const { hash } = certificate.signatureAlgorithm;
  if (hash === undefined) return null;
  const name = hash.name.replace('-', '').toLowerCase();
  return createHash(name === 'sha1' || name === 'md5' ? 'sha256' : name)
    .update(Buffer.from(certificate.rawData))
    .digest();
}
