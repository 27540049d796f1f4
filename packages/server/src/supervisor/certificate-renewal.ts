// Renews a machine's certificate, if the key of the authority is on that machine.

import { createPublicKey, X509Certificate } from 'node:crypto';
import { dirname, join } from 'node:path';
import { filterAccessible, replaceFile } from '@understudy/os';
import { readFile, realpath } from '@understudy/os/fs';
import { assertUsableCertificate } from '@understudy/postgres/client';
import { readTlsFiles, type TlsFiles } from '../settings/service.ts';
import type { ServiceContext } from './member-service.ts';

/** Well ahead of the alarm, which therefore means that the renewal has failed or is not possible. */
const RENEW_BEFORE_MS = 90 * 86_400_000;
const INTERVAL_MS = 3_600_000;

/**
 * Renews the certificate if that is due, and returns true if it did. The key is `ca.key` beside the authority's
 * certificate, or where `understudy init` has written it. Throws if a file is damaged or cannot be written.
 */
export async function renewCertificateIfDue(files: TlsFiles, nowMs: number): Promise<boolean> {
  const [keyPath] = await filterAccessible(['ca.key', '../ca/ca.key'].map(name => join(dirname(files.ca), name)));
  if (keyPath === undefined) return false;
  const current = await readTlsFiles(files);
  const { issuer, validTo } = new X509Certificate(current.cert);
  if (!issuer.includes('O=Understudy') || Date.parse(validTo) - nowMs > RENEW_BEFORE_MS) return false;
  const { renewMachineCertificate } = await import('../certificates/authority.ts');
  const key = await readFile(keyPath, 'utf8');
  // While the authority is being replaced, the key may already be the next one's.
  if (!new X509Certificate(current.cert).verify(createPublicKey(key))) throw new Error(`${keyPath} did not issue it`);
  const cert = await renewMachineCertificate({ cert: current.ca, key }, current.cert, nowMs);
  assertUsableCertificate({ ...current, cert });
  await replaceFile(await realpath(files.cert), cert, { mode: 0o644 });
  return true;
}

/** Checks now, and then every hour for as long as the process runs. The users of the file watch it themselves. */
export async function keepCertificateRenewed(files: TlsFiles | null, { info, log }: ServiceContext): Promise<void> {
  if (files === null) return;
  const check = async (): Promise<void> => {
    try {
      if (await renewCertificateIfDue(files, Date.now())) info(`The certificate ${files.cert} was renewed.`);
    } catch (error) {
      log.warn(`The certificate ${files.cert} could not be renewed: ${(error as Error).message}`);
    }
  };
  await check();
  setInterval(() => void check(), INTERVAL_MS).unref();
}
