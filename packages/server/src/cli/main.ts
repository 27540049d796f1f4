// Entry point of the `understudy` command: parses the command line, runs the command and maps errors to exit codes.

import { EXIT_CODES, type ExitCode, UnderstudyError } from '@understudy/core/cluster';
import { confineRootFileAccess } from '@understudy/os';
import { realpathSync } from '@understudy/os/fs';
import { type Command, CommanderError } from 'commander';
import { flushLogs } from '../log/background-writer.ts';
import type { CommandContext } from './context/command-context.ts';
import { detectProgramName, findFlagValue } from './context/command-hints.ts';
import { withRewrittenCommandHints } from './context/hint-terminal.ts';
import { createProcessTerminal } from './context/terminal.ts';
import { reportFailure } from './output/failure.ts';
import { packageVersion } from './package-version.ts';
import { createProgram } from './program/program.ts';
import { suggestCommand } from './program/suggestions.ts';

/** Runs one command line (without the node and script paths) and returns the exit code. Never throws. */
export async function runCommandLine(
  argv: readonly string[],
  baseContext: Omit<CommandContext, 'invocation'>,
  programName: string = 'understudy',
): Promise<ExitCode> {
  const invocation = {
    program: programName,
    dataDirectory: findFlagValue(argv, '--data'),
    url: findFlagValue(argv, '--url'),
    ca: findFlagValue(argv, '--ca'),
  };
  const terminal = wantsJson(argv) ? baseContext.terminal : withRewrittenCommandHints(baseContext.terminal, invocation);
  const context: CommandContext = { ...baseContext, invocation, terminal };
  let exitCode: ExitCode = EXIT_CODES.ok;
  const program = createProgram(context, exit => (exitCode = exit), packageVersion());
  redirectOutput(program, context);
  try {
    await program.parseAsync([...argv], { from: 'user' });
    return exitCode;
  } catch (error) {
    if (error instanceof CommanderError && error.exitCode === 0) return EXIT_CODES.ok;
    // No command was given, and commander has already printed the help.
    if (error instanceof CommanderError && error.code === 'commander.help') return EXIT_CODES.usage;
    let failure = error instanceof CommanderError ? toUsageError(error, argv, program) : error;
    if (failure instanceof UnderstudyError && failure.code === 'no-cluster') {
      const { explainMissingCluster } = await import('./client/lost-cluster.ts');
      failure = await explainMissingCluster(failure, context, findFlagValue(argv, '--config'));
    }
    return reportFailure(failure, context.terminal, wantsJson(argv));
  }
}

/**
 * Makes commander throw instead of exit, write to the context's terminal, and leave error messages to `reportFailure`.
 */
function redirectOutput(command: Command, context: CommandContext): void {
  command.exitOverride().configureOutput({
    writeOut: text => context.terminal.out(text),
    writeErr: text => context.terminal.err(text),
    outputError: () => {},
    getOutHelpWidth: () => context.terminal.columns(),
  });
  for (const child of command.commands) redirectOutput(child, context);
}

function toUsageError(error: CommanderError, argv: readonly string[], program: Command): UnderstudyError {
  const path = findCommandPath(program, argv);
  const help = `${path.join(' ')} --help`;
  if (error.code === 'commander.unknownCommand' && path.length === 1) {
    const word = program.args[0]!;
    const suggestion = suggestCommand(program, word);
    const why = `unknown command '${word}'${suggestion === null ? '' : ` (Did you mean ${suggestion}?)`}`;
    return new UnderstudyError('bad-usage', { why, help });
  }
  const why = error.message
    .replace(/^error: /, '')
    .replace(/\n\((.*)\)$/s, ' ($1)')
    .replace(/\.$/, '');
  return new UnderstudyError('bad-usage', { why, help });
}

/** Returns the names of `command` and of the subcommands that `argv` begins with. */
function findCommandPath(command: Command, [first, ...rest]: readonly string[]): readonly string[] {
  const subcommand = command.commands.find(candidate => candidate.name() === first);
  return [command.name(), ...(subcommand ? findCommandPath(subcommand, rest) : [])];
}

/** True if --json was given. Arguments after -- belong to another program and are ignored. */
function wantsJson(argv: readonly string[]): boolean {
  const end = argv.indexOf('--');
  return (end === -1 ? argv : argv.slice(0, end)).includes('--json');
}

/** Matches --password, and a URL or a connection string with a password. */
const PASSWORD_ARGUMENT = /^--password$|password\s*=|:\/\/[^/]*:.*@/i;

/** Runs this process's command line and exits. */
export async function main(): Promise<never> {
  // Exit successfully on EPIPE, which only means that the reader closed the pipe, as in `understudy events | head`.
  process.stdout.on('error', error =>
    process.exit((error as NodeJS.ErrnoException).code === 'EPIPE' ? EXIT_CODES.ok : EXIT_CODES.error),
  );
  // Every account on the machine can read a process's arguments. The title replaces them.
  if (process.argv.some(arg => PASSWORD_ARGUMENT.test(arg))) process.title = `understudy ${process.argv[2]}`;
  await confineRootFileAccess();
  const context = {
    terminal: createProcessTerminal(),
    env: process.env,
    cwd: process.cwd(),
    ...(process.stdin.isTTY && process.stderr.isTTY ? { confirm, prompt: ask } : { confirm: null, prompt: null }),
    trapInterrupts,
  };
  const exitCode = await runCommandLine(
    process.argv.slice(2),
    context,
    // In a checkout, npx runs the program through a link in its cache.
    detectProgramName(realpathSync(process.argv[1]!), process.cwd()),
  );
  await Promise.all([process.stdout, process.stderr].map(stream => new Promise(resolve => stream.write('', resolve))));
  await flushLogs();
  process.exit(exitCode);
}

async function confirm(question: string): Promise<boolean> {
  // readline intercepts Ctrl-C, which counts as "no".
  return /^y(es)?$/i.test((await ask(`${question} [y/N] `)) ?? 'no');
}

async function ask(question: string): Promise<string | null> {
  const { createInterface } = await import('node:readline/promises');
  const readline = createInterface({ input: process.stdin, output: process.stderr });
  const inputClosed = new AbortController();
  // Abort the prompt when stdin ends. Otherwise `question` would wait forever.
  readline.once('close', () => inputClosed.abort());
  try {
    return (await readline.question(question, { signal: inputClosed.signal })).trim();
  } catch (error) {
    if ((error as Error).name === 'AbortError') return null;
    throw error;
  } finally {
    readline.close();
  }
}

function trapInterrupts(): AbortSignal {
  const interrupt = new AbortController();
  for (const signal of ['SIGINT', 'SIGTERM'] as const)
    process.on(signal, () => interrupt.abort(Object.assign(new DOMException('interrupted', 'AbortError'), { signal })));
  return interrupt.signal;
}
