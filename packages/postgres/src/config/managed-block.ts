// Edits a block of Understudy's lines, delimited by marker comments, inside a configuration file that belongs to the
// user.

const DEFAULT_NAME = 'Understudy';

/** Returns `text` with `lines` as a marked block at its front, replacing any block of that name. Pure. */
export function withManagedBlock(
  text: string,
  description: string,
  lines: readonly string[],
  name: string = DEFAULT_NAME,
): string {
  const block = `# >>> ${name}: ${description}\n${lines.map(line => `${line}\n`).join('')}# <<< ${name}\n`;
  return `${block}${withoutManagedBlock(text, name)}`;
}

/**
 * Returns `text` without the marked block. Pure. A begin marker without an end marker is removed alone, because the
 * lines after it may be the user's.
 */
export function withoutManagedBlock(text: string, name: string = DEFAULT_NAME): string {
  const outsideLines: string[] = [];
  let blockStart: number | null = null;
  for (const line of text.split('\n')) {
    if (line.startsWith(`# >>> ${name}`)) blockStart = outsideLines.length;
    else if (line.startsWith(`# <<< ${name}`)) {
      outsideLines.length = blockStart ?? outsideLines.length;
      blockStart = null;
    } else outsideLines.push(line);
  }
  return outsideLines.join('\n');
}
