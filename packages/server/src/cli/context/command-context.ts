// Defines the context that every CLI command receives: terminal, environment variables, working directory and prompts.
// Commands use the context instead of process globals, so that tests can substitute their own.

import type { CliInvocation } from './command-hints.ts';
import type { Terminal } from './terminal.ts';

/** The inputs of a command other than its flags. */
export interface CommandContext {
  readonly terminal: Terminal;
  readonly env: Readonly<Record<string, string | undefined>>;
  readonly cwd: string;
  readonly invocation: CliInvocation;
  /** Asks the user a yes/no question. Null if the session is not interactive. */
  readonly confirm: ((question: string) => Promise<boolean>) | null;
  /**
   * Asks the user for a line of input. The promise resolves to null on Ctrl-C or end of input. `prompt` itself is null
   * if the session is not interactive.
   */
  readonly prompt: ((question: string) => Promise<string | null>) | null;
  /** After this call, SIGINT and SIGTERM abort the returned signal instead of terminating the process. */
  trapInterrupts(): AbortSignal;
}

/** Flags common to all commands: which cluster to address, and the output format. */
export interface CommonCliOptions {
  readonly data?: string;
  readonly url?: string;
  readonly ca?: string;
  readonly json?: boolean;
}
