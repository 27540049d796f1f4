// Wraps a terminal so that the commands suggested in messages match how the user invoked the program.

import type { CommandContext } from './command-context.ts';
import { type Invocation, rewriteCommandHints } from './command-hints.ts';
import type { Terminal } from './terminal.ts';

/** Returns a terminal that rewrites the commands in messages on `err`. `out` may carry data, so it is not changed. */
export function withCommandHints(terminal: Terminal, caller: Invocation): Terminal {
  const { outIsTty, errIsTty, outColors, errColors } = terminal;
  return {
    out: text => terminal.out(text),
    err: text => terminal.err(rewriteCommandHints(caller, text)),
    columns: () => terminal.columns(),
    outIsTty,
    errIsTty,
    outColors,
    errColors,
  };
}

/**
 * Returns a context whose hints refer to the cluster in `directory`, so that the user does not apply them to the
 * cluster that the command was invoked for.
 */
export function contextForCluster(context: CommandContext, directory: string): CommandContext {
  const caller = { ...context.caller, data: directory };
  return { ...context, caller, terminal: withCommandHints(context.terminal, caller) };
}
