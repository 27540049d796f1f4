// Chooses the storage implementation for an archive's address.

import { DirectoryStorage } from './directory.ts';
import type { ArchiveStorage, StorageOptions } from './storage.ts';

/**
 * Opens the storage at a directory path or at `s3://bucket/prefix`. Throws `archive-unreachable` if the address is
 * invalid.
 */
export async function openArchiveStorage(address: string, options: StorageOptions = {}): Promise<ArchiveStorage> {
  if (!address.startsWith('s3://')) return new DirectoryStorage(address, options);
  // The AWS SDK is large, so it is loaded only when needed.
  const { S3Storage } = await import('./s3.ts');
  return new S3Storage(address, options);
}
