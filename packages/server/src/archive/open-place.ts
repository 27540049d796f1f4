// Chooses the storage implementation for an archive's address.

import { DirectoryPlace } from './directory-place.ts';
import { LimitedPlace } from './limited-place.ts';
import type { ArchivePlace } from './place.ts';

/** Opens the storage at a directory path or at `s3://bucket/prefix`. Throws `archive-unreachable` if the address is invalid. */
export async function openPlace(address: string): Promise<ArchivePlace> {
  if (!address.startsWith('s3://')) return new LimitedPlace(new DirectoryPlace(address));
  // The AWS SDK is large, so it is loaded only when needed.
  const { S3Place } = await import('./s3-place.ts');
  return new LimitedPlace(new S3Place(address));
}
