// Errors of system calls.

/** The errno name of a system error (`ENOENT`), or null. */
export function errnoOf(error: unknown): string | null {
  return error instanceof Error && 'code' in error && typeof error.code === 'string' ? error.code : null;
}

/** For `catch`: returns null for ENOENT, and throws any other error. */
export function nullIfMissing(error: unknown): null {
  if (errnoOf(error) === 'ENOENT') return null;
  throw error;
}

/** Like `nullIfMissing`, but also returns null if a parent in the path is not a directory. */
export function nullIfNoSuchPath(error: unknown): null {
  return errnoOf(error) === 'ENOTDIR' ? null : nullIfMissing(error);
}

/** Returns the result of a synchronous function, or null if the function throws. */
export function nullIfThrows<T>(read: () => T): T | null {
  try {
    return read();
  } catch {
    return null;
  }
}
