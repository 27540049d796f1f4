// Formats a value for a command that a message suggests.

/** Returns the value as one word of a POSIX shell, in quotes only if it needs them. */
export function quoteForShell(value: string): string {
  return /^[\w./~:@%+-]+$/.test(value) ? value : `'${value.replaceAll("'", `'\\''`)}'`;
}
