import { placedTokensOf } from './evidence/tokens.ts';

/** Where each statement of a valid text ends, in bytes: right behind its last token. Empty statements do not count, as in the parser. */
export function statementEnds(sql: Uint8Array): readonly number[] {
  const ends: number[] = [];
  let end: number | null = null;
  // Semicolons also part the actions of a rule, in brackets, and the statements of BEGIN ATOMIC … END.
  let depth = 0;
  let before = '';
  for (const token of placedTokensOf(sql)) {
    const text = token.kind === 'word' || token.kind === 'mark' ? token.text : '';
    if (text === '(' || (text === 'atomic' && before === 'begin')) depth += 1;
    if (text === ')' || (text === 'end' && depth > 0 && (before === ';' || before === 'atomic'))) depth -= 1;
    before = text;
    if (text !== ';' || depth > 0) end = token.end;
    else if (end !== null) {
      ends.push(end);
      end = null;
    }
  }
  return end === null ? ends : [...ends, end];
}
