// Edits a block of Understudy's lines, delimited by marker comments, inside a configuration file that belongs to the user.

const BEGIN = '# >>> Understudy';
const END = '# <<< Understudy';

/** Returns `text` with `lines` as a marked block at its front or end, replacing any existing block. Pure. */
export function withBlock(text: string, where: 'front' | 'end', about: string, lines: readonly string[]): string {
  const rest = withoutBlock(text);
  const block = `${BEGIN}: ${about}\n${lines.map(line => `${line}\n`).join('')}${END}\n`;
  if (where === 'front') return `${block}${rest}`;
  return `${rest}${rest === '' || rest.endsWith('\n') ? '' : '\n'}${block}`;
}

/** Returns `text` without the marked block. Pure. */
export function withoutBlock(text: string): string {
  const kept: string[] = [];
  let isOurs = false;
  for (const line of text.split('\n')) {
    if (line.startsWith(BEGIN)) isOurs = true;
    else if (line.startsWith(END)) isOurs = false;
    else if (!isOurs) kept.push(line);
  }
  return kept.join('\n');
}
