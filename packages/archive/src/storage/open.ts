// Chooses the storage implementation for an archive's address.

import { randomBytes } from 'node:crypto';
import { parseArchiveAddress } from '@understudy/core/cluster';
import { DirectoryStorage } from './directory.ts';
import { EncryptedStorage, refuseEncryptedObjects } from './encrypted.ts';
import { ArchiveError, type ArchiveStorage, OWNER_FILE, type StorageOptions } from './storage.ts';

/**
 * Opens the storage at a directory path or at `s3://bucket/prefix`. `keyFile` is the path of an age identity file, or
 * null for an archive that is not encrypted. Throws `archive-unreachable` if the address is invalid.
 */
export async function openArchiveStorage(
  address: string,
  keyFile: string | null,
  options: StorageOptions = {},
): Promise<ArchiveStorage> {
  const parsed = parseArchiveAddress(address);
  if (parsed.kind === 'invalid')
    throw new ArchiveError('archive-unreachable', `the archive's address ${parsed.reason}`);
  // The AWS SDK is large, so it is loaded only when needed.
  const storage =
    parsed.kind === 's3'
      ? new (await import('./s3.ts')).S3Storage(parsed, options)
      : new DirectoryStorage(address, options);
  return keyFile === null ? refuseEncryptedObjects(storage) : new EncryptedStorage(storage, keyFile);
}

/**
 * Checks that the key file fits the archive, if one exists yet, and writes an object of random bytes, which it removes
 * if `mayDelete`. Returns the storage's name for messages. Throws `ArchiveError`.
 */
export async function probeArchiveStorage(address: string, keyFile: string | null, mayDelete = true): Promise<string> {
  await (await openArchiveStorage(address, keyFile)).read(OWNER_FILE);
  const storage = await openArchiveStorage(address, null);
  const name = `check/${randomBytes(8).toString('hex')}`;
  await storage.create(name, randomBytes(1024));
  if (mayDelete) await storage.remove(name);
  return storage.displayName;
}
