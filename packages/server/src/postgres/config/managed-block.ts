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

/** Returns `text` without the marked block. Pure. */
export function withoutManagedBlock(text: string): string {
  const outsideLines: string[] = [];
  let isInBlock = false;
  for (const line of text.split('\n')) {
    if (line.startsWith(BEGIN)) isInBlock = true;
    else if (line.startsWith(END)) isInBlock = false;
    else if (!isInBlock) outsideLines.push(line);
  }
  return outsideLines.join('\n');
}
