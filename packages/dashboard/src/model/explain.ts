// Builds an EXPLAIN command for a sampled statement. The user can copy the command into psql.

/**
 * Matches the statements that are worth explaining. INSERT … VALUES is excluded: the router has shortened the list of
 * values to one item, and the plan of such a statement shows nothing useful.
 */
const EXPLAINABLE_PATTERN = /^(select|with|update|delete|merge|table)\b|^insert\b(?!.*\bvalues\()/;
/**
 * Matches text that is unsafe to paste into psql: a second statement, a psql meta-command, a control character or a
 * truncation mark. The check is needed because the text comes from an arbitrary client, and an operator will run the
 * resulting EXPLAIN command.
 */
const UNSAFE_PATTERN = /[;\\…\p{C}]/u;
/**
 * Matches the placeholders `''`, `1` and `$1`, which the router leaves in place of the literals of a sampled statement.
 * A bare 1 could also be a column position or a type length, so a 1 counts as a placeholder only in comparisons and
 * limits. Group 1 matches quoted identifiers and non-empty strings, so that their content is not mistaken for a
 * placeholder.
 */
const PLACEHOLDER_PATTERN =
  /("[^"]*"|'[^']+')|(?:\b(interval|date|time|timestamp|timestamptz) |\b[bx]|\bu&)?''|(?<![\w$])\$1\b|(?<=(?:[=<>]|\b(?:limit|offset|between|and)) |\bin\()1\b/g;

/**
 * Returns an EXPLAIN command with parameters in place of the redacted values, or null if the statement cannot be
 * explained safely.
 *
 * The API server does not run the command on the user's behalf, because planning can execute user-defined functions.
 * The API server would have to connect as a superuser and use SET ROLE, and a malicious function could then switch back
 * to the superuser.
 */
export function buildExplainCommand(text: string): string | null {
  const statement = text.replace(/^\/\* ?understudy:[\w= -]*\*\/ ?/, '').replace(/;$/, '');
  if (!EXPLAINABLE_PATTERN.test(statement) || UNSAFE_PATTERN.test(statement)) return null;
  let parameterCount = 0;
  const parameterizedStatement = statement.replace(
    PLACEHOLDER_PATTERN,
    (_, unchangedText?: string, type?: string) => unchangedText ?? `$${++parameterCount}${type ? `::${type}` : ''}`,
  );
  return `EXPLAIN ${parameterCount > 0 ? '(GENERIC_PLAN) ' : ''}${parameterizedStatement};`;
}
