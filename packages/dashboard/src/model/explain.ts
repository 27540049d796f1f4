// Builds an EXPLAIN command for a sampled statement, which the user can copy into psql.

/**
 * Matches the statements that are worth explaining. INSERT … VALUES is excluded, because the router shortens its list
 * of values to one item, and its plan shows nothing useful.
 */
const EXPLAINABLE = /^(select|with|update|delete|merge|table)\b|^insert\b(?!.*\bvalues\()/;
/**
 * Any client can choose a statement's text, and an operator will paste the command into psql. This pattern therefore
 * rejects second statements, psql meta-commands, control characters and truncated text.
 */
const UNSAFE = /[;\\…\p{C}]/u;
/**
 * The router redacts literals in sampled statements, leaving `''`, `1` or `$1` in their place. This pattern matches
 * those placeholders. It also matches quoted identifiers and non-empty strings (group 1), so that their content is
 * skipped. A bare 1 could be a column position or a type length, so it counts as a placeholder only in comparisons and
 * limits.
 */
const TOKEN =
  /("[^"]*"|'[^']+')|(?:\b(interval|date|time|timestamp|timestamptz) |\b[bx]|\bu&)?''|(?<![\w$])\$1\b|(?<=(?:[=<>]|\b(?:limit|offset|between|and)) |\bin\()1\b/g;

/**
 * Returns an EXPLAIN command with parameters in place of the redacted values, or null if the statement cannot be
 * explained safely.
 *
 * The server does not run the command for the user, because planning can execute functions. The server would have to
 * use SET ROLE in a superuser session, and such a function could switch back to the superuser.
 */
export function buildExplainCommand(text: string): string | null {
  const statement = text.replace(/^\/\* ?understudy:[\w= -]*\*\/ ?/, '').replace(/;$/, '');
  if (!EXPLAINABLE.test(statement) || UNSAFE.test(statement)) return null;
  let count = 0;
  const generic = statement.replace(
    TOKEN,
    (_, unchangedText?: string, type?: string) => unchangedText ?? `$${++count}${type ? `::${type}` : ''}`,
  );
  return `EXPLAIN ${count > 0 ? '(GENERIC_PLAN) ' : ''}${generic};`;
}
