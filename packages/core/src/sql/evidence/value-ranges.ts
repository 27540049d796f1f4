import type { Token } from './tokens.ts';

/** After these an item of FROM may begin. */
const BEFORE_ITEM: ReadonlySet<string> = new Set(['from', 'join', 'lateral', 'using', 'rows', ',']);
/** These may stand between a function in FROM and its alias. */
const BEFORE_ALIAS: ReadonlySet<string> = new Set(['with', 'ordinality', 'as']);
/** A bracket behind these is no call. */
const BEFORE_SUBQUERY: ReadonlySet<string> = new Set(['from', 'join', 'lateral']);

/** What functions in FROM may be called there, by their own names or by aliases: their rows may be values of any type. */
export function valueRangesOf(tokens: readonly Token[]): ReadonlySet<string> {
  const textAt = (at: number): string => tokens[at]?.text ?? '';
  const ranges = new Set<string>();
  const opened: number[] = [];
  for (const [at, { kind, text }] of tokens.entries()) {
    if (kind === 'mark' && text === '(') opened.push(at);
    if (kind !== 'mark' || text !== ')') continue;
    const name = (opened.pop() ?? 0) - 1;
    let before = name - 1;
    while (textAt(before) === '.') before -= 2;
    if (!BEFORE_ITEM.has(textAt(before)) || (BEFORE_SUBQUERY.has(textAt(name)) && textAt(before) !== 'rows')) continue;
    let alias = at + 1;
    while (BEFORE_ALIAS.has(textAt(alias))) alias++;
    ranges.add(textAt(name)).add(textAt(alias));
  }
  return ranges;
}
