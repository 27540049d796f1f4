// Installs this machine's TLS certificate and key where PostgreSQL can use them.

import { join } from 'node:path';
import {
  makePrivateDirectory,
  type OsAccount,
  readIfExists,
  restrictPermissions,
  writeFileAtomically,
} from '@understudy/os';
import { readFile } from '@understudy/os/fs';
import { assertUsableCertificate } from './certificate-checks.ts';

/** The paths of the CA certificate, the machine's certificate and its key, in PEM format. */
export interface TlsFilePaths {
  readonly ca: string;
  readonly cert: string;
  readonly key: string;
}

/** Returns the paths of the files that installTlsFiles writes into `directory`. */
export function tlsFilePaths(directory: string): TlsFilePaths {
  return { ca: join(directory, 'ca.crt'), cert: join(directory, 'machine.crt'), key: join(directory, 'machine.key') };
}

/** The texts of those files. */
export type TlsContents = Readonly<Record<keyof TlsFilePaths, string>>;

export async function readTlsContents({ ca, cert, key }: TlsFilePaths): Promise<TlsContents> {
  return { ca: await readFile(ca, 'utf8'), cert: await readFile(cert, 'utf8'), key: await readFile(key, 'utf8') };
}

/**
 * Copies the TLS files into a directory that only PostgreSQL's operating-system account can read. The copy is needed
 * because PostgreSQL rejects a key file that another account owns. Returns true if a file changed. Throws, and
 * changes nothing, if the files are damaged or do not belong together.
 */
export async function installTlsFiles(
  account: OsAccount | null,
  sources: TlsFilePaths | (() => Promise<TlsContents>),
  directory: string,
): Promise<boolean> {
  const texts = await (typeof sources === 'function' ? sources() : readTlsContents(sources));
  assertUsableCertificate(texts);
  await makePrivateDirectory(account, directory);
  const targets = tlsFilePaths(directory);
  let changed = false;
  // Write the key last. If the server reloads before the key is written, it finds that the certificate and the key do
  // not match, and keeps using the previous pair.
  for (const fileKind of ['ca', 'cert', 'key'] as const) {
    const text = texts[fileKind];
    if (text === (await readIfExists(targets[fileKind]))) continue;
    await writeFileAtomically(account, targets[fileKind], text);
    changed = true;
  }
  await restrictPermissions(targets.key, 0o600);
  return changed;
}
