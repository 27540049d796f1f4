// Prints the error that ended a command.

import { type ExitCode, UnderstudyError } from '@understudy/core/cluster';
import { toErrorResponse } from '../../api/errors.ts';
import type { Terminal } from '../context/terminal.ts';

/** Prints an error to stderr, as one JSON line or as a message with a suggested action. Returns the exit code. */
export function reportFailure(error: unknown, terminal: Terminal, json: boolean): ExitCode {
  const understudyError =
    error instanceof UnderstudyError
      ? error
      : new UnderstudyError('internal-error', { why: errorMessage(error) }, { cause: error });
  if (json) terminal.err(`${JSON.stringify(toErrorResponse(understudyError))}\n`);
  else {
    const { red, dim } = terminal.errColors;
    terminal.err(`${red('error:')} ${understudyError.message}\n${dim('what to do:')} ${understudyError.action}\n`);
    if (understudyError.code === 'internal-error' && error instanceof Error && error.stack)
      terminal.err(`${dim(error.stack)}\n`);
  }
  return understudyError.exitCode;
}

export function errorMessage(error: unknown): string {
  return error instanceof Error ? error.message : String(error);
}
