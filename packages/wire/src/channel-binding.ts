// Computes the channel binding data for SCRAM-SHA-256-PLUS.

import { createHash } from 'node:crypto';

/**
 * The object identifiers, in DER, of the signature algorithms for RSA and ECDSA (RFC 4055, RFC 5758), and of the hash
 * algorithms, which RSA-PSS names in its parameters. SHA-256 replaces MD5 and SHA-1.
 */
const HASH_BY_ALGORITHM = {
  sha224: /2a864886f70d01010e|2a8648ce3d040301|608648016503040204/,
  sha384: /2a864886f70d01010c|2a8648ce3d040303|608648016503040202/,
  sha512: /2a864886f70d01010d|2a8648ce3d040304|608648016503040203/,
  sha256: /2a864886f70d01010[45ab]|2a8648ce3d04(?:01|0302)/,
};

/**
 * Returns the `tls-server-end-point` data (RFC 5929 §4.1) of a valid certificate in DER: its hash, by the algorithm of
 * its signature. Returns null if the signature has no separate hash algorithm (Ed25519).
 */
export function computeChannelBindingData(certificate: Buffer): Buffer | null {
  const findContents = (at: number): [start: number, end: number] => {
    const first = certificate.readUInt8(at + 1);
    const lengthBytes = Math.max(0, first - 0x80);
    const start = at + 2 + lengthBytes;
    return [start, start + (lengthBytes === 0 ? first : certificate.readUIntBE(at + 2, lengthBytes))];
  };
  // A certificate is a sequence of the signed part, the algorithm and the signature (RFC 5280 §4.1).
  const [, signedEnd] = findContents(findContents(0)[0]);
  const algorithm = certificate.toString('hex', ...findContents(signedEnd));
  const [hash] = Object.entries(HASH_BY_ALGORITHM).find(([, pattern]) => pattern.test(algorithm)) ?? [];
  return hash === undefined ? null : createHash(hash).update(certificate).digest();
}
