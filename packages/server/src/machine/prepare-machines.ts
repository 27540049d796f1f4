// Writes the output directory of `understudy init`: a certificate authority, and for each machine its configuration,
// certificate and secrets.

import { createHash } from 'node:crypto';
import { chmodSync, existsSync, mkdirSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { UnderstudyError } from '@understudy/core/cluster';
import { type CertificateWithKey, createAuthority, issueMachineCertificate } from '../certificates/authority.ts';
import { createSecrets, rotateSecrets } from '../cluster-dir/secrets.ts';
import { type ClusterLayout, generateConfigFiles, listAddresses } from './config-files.ts';

export interface PreparedMachines {
  readonly addresses: readonly string[];
  /** Files that an operator edited and that were therefore not overwritten. The generated version is next to each, with the suffix `.new`. */
  readonly kept: readonly string[];
}

/**
 * Writes a directory for each address and one for the authority. `mode` is one of:
 *
 * - `new`: the directory must not contain an authority yet. `superuserRole` names the superuser in the new secrets.
 * - `renew`: keeps the authority, the secrets and edited files, and issues a new certificate for every machine.
 * - `rotate`: also generates new secrets, except for the superuser's password.
 * - `rotate-all`: also generates a new superuser password.
 *
 * Throws `not-our-directory` or `no-cluster`.
 */
export async function prepareMachines(
  directory: string,
  layout: ClusterLayout,
  mode: 'new' | 'renew' | 'rotate' | 'rotate-all',
  superuserRole?: string,
): Promise<PreparedMachines> {
  const pair = { cert: join(directory, 'ca', 'ca.crt'), key: join(directory, 'ca', 'ca.key') };
  const secrets = join(directory, 'ca', 'secrets.json');
  const exists = existsSync(pair.key);
  if (mode === 'new' && exists) throw new UnderstudyError('not-our-directory', { path: directory });
  if (mode !== 'new' && !exists) throw new UnderstudyError('no-cluster', { path: directory });
  makePrivate(join(directory, 'ca'));
  // The directory contains private keys, which must not be committed to a repository.
  writeFileSync(join(directory, '.gitignore'), '*\n');
  const authority = exists ? readPair(pair) : await createAuthority(layout.cluster, Date.now());
  if (!exists) {
    writeSecret(pair.key, authority.key);
    writeFileSync(pair.cert, authority.cert);
    createSecrets(secrets, superuserRole);
  }
  if (mode === 'rotate') rotateSecrets(secrets, 'own');
  if (mode === 'rotate-all') rotateSecrets(secrets, 'all');
  const addresses = listAddresses(layout);
  const files = new GeneratedFiles(directory);
  for (const address of addresses) {
    const machine = join(directory, address);
    makePrivate(machine);
    const { cert, key } = await issueMachineCertificate(authority, address, Date.now());
    writeFileSync(join(machine, 'ca.crt'), authority.cert);
    writeFileSync(join(machine, 'machine.crt'), cert);
    writeSecret(join(machine, 'machine.key'), key);
    writeSecret(join(machine, 'secrets.json'), readFileSync(secrets, 'utf8'));
    for (const [name, text] of generateConfigFiles(layout, address)) files.write(join(address, name), text);
  }
  writeFileSync(layoutPath(directory), `${JSON.stringify(layout, null, 2)}\n`);
  return { addresses, kept: files.finish() };
}

const layoutPath = (directory: string): string => join(directory, 'ca', 'layout.json');

/** Returns the layout that this directory was last generated for, or null. A later `init` takes its defaults from that layout, because a member whose cluster name or data directory changed by accident would start an empty cluster. */
export function readLastLayout(directory: string): ClusterLayout | null {
  return existsSync(layoutPath(directory))
    ? (JSON.parse(readFileSync(layoutPath(directory), 'utf8')) as ClusterLayout)
    : null;
}

/** Generated files that operators may edit. Their hashes are recorded, so that only unedited files are overwritten. */
class GeneratedFiles {
  readonly #directory: string;
  readonly #record: string;
  readonly #hashes: Record<string, string>;
  readonly #kept: string[] = [];

  constructor(directory: string) {
    this.#directory = directory;
    this.#record = join(directory, 'ca', 'written.json');
    this.#hashes = existsSync(this.#record)
      ? (JSON.parse(readFileSync(this.#record, 'utf8')) as Record<string, string>)
      : {};
  }

  write(name: string, text: string): void {
    const path = join(this.#directory, name);
    const existing = existsSync(path) ? readFileSync(path, 'utf8') : null;
    const isEdited = existing !== null && existing !== text && sha256(existing) !== this.#hashes[name];
    writeFileSync(isEdited ? `${path}.new` : path, text);
    if (isEdited) this.#kept.push(name);
    else this.#hashes[name] = sha256(text);
  }

  /** Saves the hashes and returns the names of the edited files that were not overwritten. */
  finish(): readonly string[] {
    writeFileSync(this.#record, `${JSON.stringify(this.#hashes, null, 2)}\n`);
    return this.#kept;
  }
}

function sha256(text: string): string {
  return createHash('sha256').update(text).digest('hex');
}

function readPair({ cert, key }: { cert: string; key: string }): CertificateWithKey {
  return { cert: readFileSync(cert, 'utf8'), key: readFileSync(key, 'utf8') };
}

function makePrivate(path: string): void {
  mkdirSync(path, { recursive: true });
  chmodSync(path, 0o700);
}

function writeSecret(path: string, text: string): void {
  writeFileSync(path, text, { mode: 0o600 });
  chmodSync(path, 0o600);
}
