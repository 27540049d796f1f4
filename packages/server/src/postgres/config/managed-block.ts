// Edits a block of Understudy's lines, delimited by marker comments, inside a configuration file that belongs to the
// user.

const BEGIN = '# >>> Understudy';
const END = '# <<< Understudy';

/** Returns `text` with `lines` as a marked block at its front or end, replacing any existing block. Pure. */
export function withManagedBlock(
  text: string,
  position: 'front' | 'end',
  description: string,
  lines: readonly string[],
): string {
  const rest = withoutManagedBlock(text);
  const block = `${BEGIN}: ${description}\n${lines.map(line => `${line}\n`).join('')}${END}\n`;
  if (position === 'front') return `${block}${rest}`;
  return `${rest}${rest === '' || rest.endsWith('\n') ? '' : '\n'}${block}`;
}

/**
 * Returns `text` without the marked block. Pure. A begin marker without an end marker is removed alone, because the
 * lines after it may be the user's.
 */
export function withoutManagedBlock(text: string): string {
  const outsideLines: string[] = [];
  let blockStart: number | null = null;
  for (const line of text.split('\n')) {
    if (line.startsWith(BEGIN)) blockStart = outsideLines.length;
    else if (line.startsWith(END)) {
      outsideLines.length = blockStart ?? outsideLines.length;
      blockStart = null;
    } else outsideLines.push(line);
  }
  return outsideLines.join('\n');
}
