// Recognizes the words that affect a fingerprint, without building a string for each word of a statement.

/** Commands whose literals never affect routing. All others (SET, BEGIN, COPY, DDL and so on) keep their literals. */
export const LITERAL_STRIPPING_COMMANDS: ReadonlySet<string> = new Set([
  'select',
  'insert',
  'update',
  'delete',
  'with',
  'values',
  'merge',
  'table',
  'execute',
  'call',
  'notify',
  'declare',
  'fetch',
  'move',
]);

/** Commands whose first identifier is the name of a savepoint, a cursor or a prepared statement. */
export const NAMING_COMMANDS: ReadonlySet<string> = new Set([
  'savepoint',
  'release',
  'rollback',
  'declare',
  'fetch',
  'move',
  'close',
  'deallocate',
]);

/** After these keywords, as after an operator, NULL, TRUE and FALSE can only be values. */
export const KEYWORDS_BEFORE_VALUES: ReadonlySet<string> = new Set(['select', 'where', 'or', 'when', 'then', 'else']);

const KEYWORDS: ReadonlySet<string> = new Set([
  ...LITERAL_STRIPPING_COMMANDS,
  ...NAMING_COMMANDS,
  ...KEYWORDS_BEFORE_VALUES,
  'explain',
  'copy',
  'create',
  'atomic',
  'set',
  'from',
  'returning',
  'case',
  'end',
  'in',
  'array',
  'null',
  'true',
  'false',
  'default',
  'uescape',
  'set_config',
  'current_setting',
]);

const MAX_KEYWORD_LENGTH = Math.max(...[...KEYWORDS].map(word => word.length));
const toIndex = (length: number, firstByte: number): number => 32 * length + (firstByte & 31);

const CANDIDATES: readonly (readonly string[])[] = Array.from({ length: toIndex(MAX_KEYWORD_LENGTH + 1, 0) }, (_, i) =>
  [...KEYWORDS].filter(word => toIndex(word.length, word.charCodeAt(0)) === i),
);

/** Returns the keyword that the unquoted word `source[start..end)` spells in any case, or an empty string. */
export function findKeyword(source: Uint8Array, start: number, end: number): string {
  if (end - start > MAX_KEYWORD_LENGTH) return '';
  const candidates = CANDIDATES[toIndex(end - start, source[start] as number)] as readonly string[];
  for (let i = 0; i < candidates.length; i++) {
    const word = candidates[i] as string;
    let at = start;
    // Among the bytes of an identifier, the bit 0x20 distinguishes only upper from lower case.
    while (at < end && ((source[at] as number) | 0x20) === (word.charCodeAt(at - start) | 0x20)) at++;
    if (at === end) return word;
  }
  return '';
}
