// Explains a file that cannot be used because of its owner, as after a disk was moved to a machine with other user IDs.

import { userInfo } from 'node:os';
import { UnderstudyError } from '@understudy/core/cluster';
import { SERVICE_ACCOUNTS } from './account.ts';

/**
 * Returns `wrong-owner` if `error` or one of its causes is a denied access to a path in `directory`, all of which
 * should belong to this process's account. Otherwise returns `error`.
 */
export function explainDeniedAccess(error: Error, directory: string): Error {
  for (let cause: unknown = error; cause instanceof Error; cause = cause.cause) {
    const { code, path = '' } = cause as NodeJS.ErrnoException;
    if ((code === 'EACCES' || code === 'EPERM') && `${path}/`.startsWith(`${directory}/`))
      return new UnderstudyError('wrong-owner', { path, directory, owner: formatOwner() }, { cause: error });
  }
  return error;
}

/** Root is denied access only where it acts as PostgreSQL's account. In a container, an account may have no name. */
function formatOwner(): string {
  try {
    return `${process.getuid?.() === 0 ? SERVICE_ACCOUNTS.member : userInfo().username}:`;
  } catch {
    return String(process.getuid?.());
  }
}
