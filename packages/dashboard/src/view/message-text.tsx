// Renders messages from the API.

import type { JSX } from 'preact';

/** Renders a message and formats the parts between backticks as code. */
export function MessageText({ text }: { readonly text: string }): JSX.Element {
  return (
    <>
      {text.split('`').map((part, i) => {
        // Parts with an odd index are between two backticks.
        return i % 2 === 1 ? <code key={`${i} ${part}`}>{part}</code> : part;
      })}
    </>
  );
}
