// Shows the EXPLAIN command for a sampled statement.

import type { JSX } from 'preact';
import { buildExplainCommand } from '../model/explain.ts';

/**
 * Renders the command so that one click selects all of its text. Unlike a copy button, selecting also works when the
 * browser denies the page clipboard access.
 */
export function ExplainCommand({ text }: { readonly text: string }): JSX.Element | null {
  const command = buildExplainCommand(text);
  if (command === null) return null;
  return (
    <p class="explain-command">
      For the query plan, run this in psql as the application’s role, not as a superuser:
      <code>{command}</code>
      Values were removed and lists shortened, so check it against your query. GENERIC_PLAN needs PostgreSQL 16; on
      older versions, leave it out and fill in values.
    </p>
  );
}
