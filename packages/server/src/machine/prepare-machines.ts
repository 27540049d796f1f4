// Writes the output directory of `understudy init`: a certificate authority, and for each machine its configuration,
// certificate and secrets.

import { createHash } from 'node:crypto';
import { join } from 'node:path';
import { objectShape, parseJsonWithShape, UnderstudyError } from '@understudy/core/cluster';
import { chmodSync, existsSync, mkdirSync, readFileSync, rmSync, writeFileSync } from '@understudy/os/fs';
import { deriveEtcdProxyPassword } from '@understudy/store/etcd';
import {
  type CertificateWithKey,
  createCertificateAuthority,
  issueEtcdPeerCertificate,
  issueMachineCertificate,
} from '../certificates/authority.ts';
import { createSecrets, extractProxySecrets, generatePassword, rotateSecrets } from '../cluster-dir/secrets.ts';
import {
  type ClusterLayout,
  generateConfigFiles,
  listMachineAddresses,
  SECRET_FILE_READERS,
  type SecretFiles,
} from './config-files.ts';

export interface GeneratedMachineDirectories {
  readonly addresses: readonly string[];
  /**
   * Files that were not overwritten because an operator has edited them. The newly generated version of each is written
   * next to it, with the suffix `.new`.
   */
  readonly editedFiles: readonly string[];
}

/**
 * Writes one directory for each machine address and one for the certificate authority. `mode` is one of:
 *
 * - `new`: the directory must not contain an authority yet. `superuserRole` names the superuser in the new secrets.
 * - `renew`: keeps the authority, the secrets and edited files, and issues a new certificate for every machine.
 * - `rotate`: like `renew`, but generates new secrets, except for the superuser's password.
 * - `rotate-all`: like `rotate`, but also generates a new superuser password.
 *
 * Throws `not-our-directory` or `no-cluster`.
 */
export async function generateMachineDirectories(
  directory: string,
  layout: ClusterLayout,
  mode: 'new' | 'renew' | 'rotate' | 'rotate-all',
  superuserRole?: string,
  firstMemberFiles: SecretFiles = {},
): Promise<GeneratedMachineDirectories> {
  const caPaths = { cert: join(directory, 'ca', 'ca.crt'), key: join(directory, 'ca', 'ca.key') };
  const secretsPath = join(directory, 'ca', 'secrets.json');
  const hasAuthority = existsSync(caPaths.key);
  if (mode === 'new' && hasAuthority) throw new UnderstudyError('not-our-directory', { path: directory });
  if (mode !== 'new' && !hasAuthority) throw new UnderstudyError('no-cluster', { path: directory });
  makePrivateDirectory(join(directory, 'ca'));
  // The directory contains private keys, which must not be committed to a repository.
  writeFileSync(join(directory, '.gitignore'), '*\n');
  const authority = hasAuthority ? readKeyPair(caPaths) : await createCertificateAuthority(layout.cluster, Date.now());
  if (!hasAuthority) {
    writeSecret(caPaths.key, authority.key);
    writeFileSync(caPaths.cert, authority.cert);
    await createSecrets(secretsPath, superuserRole);
  }
  if (mode === 'rotate') await rotateSecrets(secretsPath, 'except-superuser');
  if (mode === 'rotate-all') await rotateSecrets(secretsPath, 'all');
  const secretsJson = readFileSync(secretsPath, 'utf8');
  const etcd = await ensureEtcdSecrets(join(directory, 'ca'));
  const addresses = listMachineAddresses(layout);
  const hashesPath = join(directory, 'ca', 'written.json');
  const hashes: Record<string, string> = existsSync(hashesPath) ? JSON.parse(readFileSync(hashesPath, 'utf8')) : {};
  const editedFiles: string[] = [];
  for (const address of addresses) {
    const machineDirectory = join(directory, address);
    makePrivateDirectory(machineDirectory);
    const { cert, key } = await issueMachineCertificate(authority, address, Date.now());
    writeFileSync(join(machineDirectory, 'ca.crt'), authority.cert);
    writeFileSync(join(machineDirectory, 'machine.crt'), cert);
    writeSecret(join(machineDirectory, 'machine.key'), key);
    // The machine may have had other components before.
    for (const name of Object.keys(SECRET_FILE_READERS)) rmSync(join(machineDirectory, name), { force: true });
    const secrets = await selectSecretFiles(layout, address, secretsJson, etcd);
    for (const [name, text] of Object.entries({ ...secrets, ...(address === layout.members[0] && firstMemberFiles) }))
      writeSecret(join(machineDirectory, name), text);
    for (const [name, text] of generateConfigFiles(layout, address))
      if (!writeUnlessEdited(directory, join(address, name), text, hashes)) editedFiles.push(join(address, name));
  }
  writeFileSync(layoutPath(directory), `${JSON.stringify(layout, null, 2)}\n`);
  writeFileSync(hashesPath, `${JSON.stringify(hashes, null, 2)}\n`);
  return { addresses, editedFiles };
}

interface EtcdSecrets {
  readonly peerAuthority: CertificateWithKey;
  readonly rootPassword: string;
}

async function ensureEtcdSecrets(caDirectory: string): Promise<EtcdSecrets> {
  const paths = { cert: join(caDirectory, 'etcd-peer-ca.crt'), key: join(caDirectory, 'etcd-peer-ca.key') };
  const passwordPath = join(caDirectory, 'etcd-root.password');
  if (!existsSync(paths.key)) {
    const { cert, key } = await createCertificateAuthority('etcd peers', Date.now());
    writeFileSync(paths.cert, cert);
    writeSecret(paths.key, key);
  }
  if (!existsSync(passwordPath)) writeSecret(passwordPath, generatePassword());
  return { peerAuthority: readKeyPair(paths), rootPassword: readFileSync(passwordPath, 'utf8').trim() };
}

/** Returns the secrets that the components of one machine need, by file name. */
async function selectSecretFiles(
  { etcd, members, proxies }: ClusterLayout,
  address: string,
  secretsJson: string,
  { peerAuthority, rootPassword }: EtcdSecrets,
): Promise<SecretFiles> {
  const peer =
    etcd.includes(address) &&
    (await issueEtcdPeerCertificate(peerAuthority, [address, '127.0.0.1', '::1'], Date.now()));
  return {
    ...(members.includes(address) && { 'secrets.json': secretsJson, 'etcd-root.password': rootPassword }),
    ...(proxies.includes(address) && {
      'proxy-secrets.json': extractProxySecrets(secretsJson),
      'etcd-proxy.password': deriveEtcdProxyPassword(rootPassword),
    }),
    ...(peer && {
      // `machine join` and `machine leave` change etcd's membership.
      'etcd-root.password': rootPassword,
      'etcd-peer-ca.crt': peerAuthority.cert,
      'etcd-peer.crt': peer.cert,
      'etcd-peer.key': peer.key,
    }),
  };
}

const layoutPath = (directory: string): string => join(directory, 'ca', 'layout.json');

/**
 * Returns the layout that the last `understudy init` saved in this directory, or null if there is none. A later `init`
 * takes its defaults from the saved layout. Otherwise a forgotten flag could change a member's cluster name or data
 * directory, and the member would start an empty cluster. Throws `format-unknown` if either is missing.
 */
export function readSavedClusterLayout(directory: string): ClusterLayout | null {
  const path = layoutPath(directory);
  if (!existsSync(path)) return null;
  const text = readFileSync(path, 'utf8');
  try {
    return parseJsonWithShape<ClusterLayout>(text, objectShape({ cluster: 'string', dataDirectory: 'string' }));
  } catch (error) {
    const why = error instanceof RangeError ? error.message : 'it is not JSON';
    throw new UnderstudyError('format-unknown', { what: path, why });
  }
}

/**
 * Writes a generated file without overwriting an operator's edits: if it was edited, the text goes to a `.new` file,
 * and the result is false. The hash of each written file is recorded, so that a later run can detect edits.
 */
function writeUnlessEdited(directory: string, name: string, text: string, hashes: Record<string, string>): boolean {
  const path = join(directory, name);
  const existing = existsSync(path) ? readFileSync(path, 'utf8') : null;
  const isEdited = existing !== null && existing !== text && sha256(existing) !== hashes[name];
  writeFileSync(isEdited ? `${path}.new` : path, text);
  if (!isEdited) hashes[name] = sha256(text);
  return !isEdited;
}

function sha256(text: string): string {
  return createHash('sha256').update(text).digest('hex');
}

function readKeyPair({ cert, key }: { cert: string; key: string }): CertificateWithKey {
  return { cert: readFileSync(cert, 'utf8'), key: readFileSync(key, 'utf8') };
}

function makePrivateDirectory(path: string): void {
  mkdirSync(path, { recursive: true });
  chmodSync(path, 0o700);
}

function writeSecret(path: string, text: string): void {
  writeFileSync(path, text, { mode: 0o600 });
  chmodSync(path, 0o600);
}
