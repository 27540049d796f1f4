// Wraps a terminal so that command hints (commands that a message suggests running next) match how the user invoked the
// program.

import { pick } from '@understudy/core/cluster';
import type { CommandContext } from './command-context.ts';
import { type CliInvocation, rewriteCommandHints } from './command-hints.ts';
import type { Terminal } from './terminal.ts';

/**
 * Returns a terminal that rewrites the suggested commands in messages written to stderr. Stdout may carry data, so it
 * is not changed.
 */
export function withRewrittenCommandHints(terminal: Terminal, invocation: CliInvocation): Terminal {
  return {
    out: text => terminal.out(text),
    err: text => terminal.err(rewriteCommandHints(invocation, text)),
    columns: () => terminal.columns(),
    ...pick(terminal, 'outIsTty', 'errIsTty', 'outColors', 'errColors'),
  };
}

/**
 * Returns a context whose suggested commands address the cluster in `directory`. `fork` needs this: otherwise a hint
 * such as `understudy destroy` would address the original cluster instead of the copy.
 */
export function withCommandHintsForCluster(context: CommandContext, directory: string): CommandContext {
  const invocation = { program: context.invocation.program, dataDirectory: directory };
  return { ...context, invocation, terminal: withRewrittenCommandHints(context.terminal, invocation) };
}
