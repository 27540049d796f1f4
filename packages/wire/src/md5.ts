// PostgreSQL's MD5 password authentication (src/common/md5_common.c), for roles from before SCRAM.

import { createHash } from 'node:crypto';

/** True if a stored secret is `md5` followed by the digest of the password and the role's name. */
export function isMd5Hash(secret: string): boolean {
  return /^md5[0-9a-f]{32}$/.test(secret);
}

/** Returns the body of the PasswordMessage that answers a challenge. The stored hash is enough to compute it. */
export function computeMd5Response(storedHash: string, salt: Buffer): Buffer {
  return Buffer.from(`md5${createHash('md5').update(storedHash.slice(3)).update(salt).digest('hex')}\0`);
}
