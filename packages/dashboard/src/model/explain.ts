/** An INSERT of constants is left out: its list of values was cut to one, and its plan shows nothing. */
const PLANNED = /^(select|with|update|delete|merge|table)\b|^insert\b(?!.*\bvalues\()/;
/** Any client can write these texts, and an operator pastes them: no second statement, no psql command, no control character, nothing cut off. */
const UNSAFE = /[;\\…\p{C}]/u;
/** Quoted names and kept strings, which stay; then what replaced a value. A bare 1 may also be a column's position or a type's length, so it counts only where it is compared or limits. */
const TOKEN =
  /("[^"]*"|'[^']+')|(?:\b(interval|date|time|timestamp|timestamptz) |\b[bx]|\bu&)?''|(?<![\w$])\$1\b|(?<=(?:[=<>]|\b(?:limit|offset|between|and)) |\bin\()1\b/g;

/**
 * The command that shows the plan of a sampled statement, with parameters in place of its removed values. Null: there is no safe one.
 *
 * The user runs it, not the server. Planning can run functions, and Understudy could only act as the statement's role from a superuser's session, which such a function could get back.
 */
export function explainCommand(text: string): string | null {
  const statement = text.replace(/^\/\* ?understudy:[\w= -]*\*\/ ?/, '').replace(/;$/, '');
  if (!PLANNED.test(statement) || UNSAFE.test(statement)) return null;
  let count = 0;
  const generic = statement.replace(TOKEN, (_, kept?: string, type?: string) => kept ?? `$${++count}${type ? `::${type}` : ''}`);
  return `EXPLAIN ${count > 0 ? '(GENERIC_PLAN) ' : ''}${generic};`;
}
