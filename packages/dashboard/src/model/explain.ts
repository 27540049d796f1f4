// Builds an EXPLAIN command for a sampled statement, which the user can copy into psql.

/** INSERT … VALUES is excluded, because its list of values was shortened to one and its plan shows nothing useful. */
const EXPLAINABLE = /^(select|with|update|delete|merge|table)\b|^insert\b(?!.*\bvalues\()/;
/**
 * Any client can produce these texts, and an operator will paste them. Reject second statements, psql commands, control
 * characters and truncated text.
 */
const UNSAFE = /[;\\…\p{C}]/u;
/**
 * Matches quoted identifiers and retained strings, which stay unchanged, and the placeholders of removed values. A bare
 * 1 could also be a column position or a type length, so it matches only in comparisons and limits.
 */
const TOKEN =
  /("[^"]*"|'[^']+')|(?:\b(interval|date|time|timestamp|timestamptz) |\b[bx]|\bu&)?''|(?<![\w$])\$1\b|(?<=(?:[=<>]|\b(?:limit|offset|between|and)) |\bin\()1\b/g;

/**
 * Returns an EXPLAIN command with parameters in place of the removed values, or null if there is no safe one.
 *
 * The user runs the command, not the server. Planning can execute functions, and Understudy could only assume the
 * statement's role from a superuser session, whose privileges such a function could regain.
 */
export function buildExplainCommand(text: string): string | null {
  const statement = text.replace(/^\/\* ?understudy:[\w= -]*\*\/ ?/, '').replace(/;$/, '');
  if (!EXPLAINABLE.test(statement) || UNSAFE.test(statement)) return null;
  let count = 0;
  const generic = statement.replace(
    TOKEN,
    (_, kept?: string, type?: string) => kept ?? `$${++count}${type ? `::${type}` : ''}`,
  );
  return `EXPLAIN ${count > 0 ? '(GENERIC_PLAN) ' : ''}${generic};`;
}
