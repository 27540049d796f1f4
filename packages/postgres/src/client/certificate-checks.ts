// Checks certificates in PEM format for damage and for their expiry.

import { createPrivateKey, X509Certificate } from 'node:crypto';

const EXPIRY_NOTICE_MS = 30 * 86_400_000;
/**
 * Other authorities may issue short-lived certificates, which are routinely renewed when a third of their time is left.
 */
const FOREIGN_NOTICE_SHARE = 1 / 5;

/** Throws if one of the certificates is damaged or incomplete. */
export function parseCertificates(pem: string): readonly X509Certificate[] {
  const blocks = pem.match(/-----BEGIN (?:TRUSTED )?CERTIFICATE-----[^-]*(?:-----END [A-Z ]+-----)?/g) ?? [];
  return blocks.map(block => new X509Certificate(block));
}

/**
 * Throws unless the certificate belongs to the key and, if `ca` is given, comes from one of those authorities.
 * Node.js's createSecureContext is no substitute, because it accepts empty files and a damaged authority.
 */
export function assertUsableCertificate({
  ca,
  cert,
  key,
}: {
  readonly ca?: string;
  readonly cert: string;
  readonly key: string;
}): void {
  const chain = parseCertificates(cert);
  if (chain[0] === undefined) throw new Error('the file holds no certificate');
  if (!chain[0].checkPrivateKey(createPrivateKey(key))) throw new Error('the certificate does not belong to the key');
  const path = new Set([chain[0]]);
  for (const issued of path) for (const each of chain) if (issued.verify(each.publicKey)) path.add(each);
  if (
    ca !== undefined &&
    !parseCertificates(ca).some(({ publicKey }) => [...path].some(each => each.verify(publicKey)))
  )
    throw new Error('the certificate was not issued by a trusted authority');
}

/**
 * Returns a sentence, without a period, if the certificate or its issuer among `ca` expires soon or has expired.
 * Otherwise returns null.
 */
export function describeExpiry(
  { cert, ca }: { readonly cert: string; readonly ca?: string | null },
  nowMs: number,
): string | null {
  const chain = parseCertificates(cert);
  // While an authority is being replaced, the file may hold an older certificate for the same key.
  const issuers = parseCertificates(ca ?? '').filter(({ publicKey }) => chain.at(-1)?.verify(publicKey));
  const expiresSoon = ({ issuer, validFrom, validTo }: X509Certificate): boolean => {
    const share = issuer.includes('O=Understudy') ? 1 : FOREIGN_NOTICE_SHARE;
    return (
      Date.parse(validTo) - nowMs <= Math.min(EXPIRY_NOTICE_MS, (Date.parse(validTo) - Date.parse(validFrom)) * share)
    );
  };
  const found = [...chain.slice(0, 1), ...(issuers.every(expiresSoon) ? issuers : [])].find(expiresSoon);
  if (found === undefined) return null;
  const name = (found.subject ?? found.subjectAltName).replaceAll('\n', ', ');
  return `The certificate "${name}" is valid until ${new Date(found.validTo).toISOString()}`;
}
