// The built-in SQL client of `understudy psql`, for machines without psql: runs -c, -f and stdin, or shows a prompt.
// It uses the process's streams directly, because data must pass through unchanged.

import { resolve } from 'node:path';
import { createInterface } from 'node:readline';
import { readChunks } from '@understudy/os';
import {
  formatScriptFailure,
  ScriptConnectionError,
  ScriptInput,
  type ScriptLogin,
  ScriptSession,
  toByteString,
} from '@understudy/postgres/client';
import { parseSqlClientArguments, type SqlClientArguments } from './arguments.ts';
import { formatResult } from './result-format.ts';

/** The exit codes of psql. */
const EXIT = { ok: 0, failed: 1, connectionLost: 2, scriptFailed: 3 } as const;

const printError = (text: string): void => void process.stderr.write(`${text}\n`);

/** Returns the exit code that psql would have with ON_ERROR_STOP. Throws `missing-program`. */
export async function runSqlClient(login: ScriptLogin, args: readonly string[], cwd: string): Promise<number> {
  const options = parseSqlClientArguments(args);
  let session: ScriptSession | undefined;
  try {
    session = await ScriptSession.open(
      { ...login, database: options.database ?? login.database },
      {
        onResult: result => {
          const lines = formatResult(result, options);
          if (lines.length > 0) process.stdout.write(`${lines.join('\n')}\n`);
        },
        onCopyData: data => process.stdout.write(data),
        onNotice: printError,
      },
    );
    if (options.actions.length > 0 || !process.stdin.isTTY) return await runActions(session, options, cwd);
    await runPrompt(session);
    return EXIT.ok;
  } catch (error) {
    printError(formatScriptFailure(error));
    return error instanceof ScriptConnectionError ? EXIT.connectionLost : EXIT.failed;
  } finally {
    session?.connection.close();
  }
}

async function runActions(session: ScriptSession, options: SqlClientArguments, cwd: string): Promise<number> {
  const stdin = new ScriptInput(process.stdin);
  const runCommand = (text: string): Promise<unknown> =>
    session.runItem({ kind: text.startsWith('\\') ? 'meta' : 'sql', text: toByteString(text) }, stdin);
  const runSilently = (sql: string): Promise<void> =>
    session.connection.execute(sql, () => stdin.readCopyData(), { onResult() {}, onCopyData() {}, onNotice() {} });
  if (options.isSingleTransaction) await runSilently('BEGIN');
  let exitCode: number = EXIT.ok;
  for (const { kind, value } of options.actions.length > 0 ? options.actions : [{ kind: 'file', value: '-' }]) {
    if (kind === 'file') {
      const input = value === '-' ? stdin : new ScriptInput(readChunks(resolve(cwd, value)));
      exitCode = await runFile(session, input, value === '-' ? '<stdin>' : value, options.stopsOnError);
    } else {
      exitCode = await runCommand(value).then(
        () => EXIT.ok,
        (error: unknown) => {
          if (error instanceof ScriptConnectionError) throw error;
          printError(formatScriptFailure(error));
          return EXIT.failed;
        },
      );
    }
    if (exitCode === EXIT.connectionLost || (exitCode !== EXIT.ok && options.stopsOnError)) return exitCode;
  }
  if (options.isSingleTransaction) await runSilently('COMMIT');
  return exitCode;
}

async function runFile(session: ScriptSession, input: ScriptInput, name: string, stops: boolean): Promise<number> {
  const report = (error: unknown): void => printError(`${name}:${input.lineNumber}: ${formatScriptFailure(error)}`);
  try {
    await session.runScript(input, error => {
      if (stops || error instanceof ScriptConnectionError) throw error;
      report(error);
    });
    return EXIT.ok;
  } catch (error) {
    report(error);
    if (error instanceof ScriptConnectionError) return EXIT.connectionLost;
    return input.lineNumber === 0 ? EXIT.failed : EXIT.scriptFailed;
  }
}

/** Ctrl-C cancels the running statement, or discards the one that is being typed. */
async function runPrompt(session: ScriptSession): Promise<void> {
  printError('This is the built-in client, not psql. End statements with a semicolon. \\dt lists tables, \\q quits.');
  const readline = createInterface({ input: process.stdin, output: process.stdout });
  let [isWaitingForInput, isClosed] = [false, false];
  const prompt = (): void => {
    readline.setPrompt(`${session.connection.login.database}${session.splitter.isInStatement ? '-' : '='}> `);
    if (!isClosed) readline.prompt();
  };
  readline.once('close', () => {
    isClosed = true;
  });
  readline.on('SIGINT', () => {
    if (!isWaitingForInput) return session.connection.cancel();
    session.splitter.finish();
    readline.write(null, { ctrl: true, name: 'e' });
    readline.write(null, { ctrl: true, name: 'u' });
    prompt();
  });
  async function* readLines(): AsyncGenerator<Buffer> {
    for (const lines = readline[Symbol.asyncIterator](); ;) {
      isWaitingForInput = true;
      prompt();
      const line = await lines.next();
      isWaitingForInput = false;
      if (line.done) return;
      yield Buffer.from(`${line.value}\n`);
    }
  }
  try {
    await session.runScript(new ScriptInput(readLines()), error => printError(formatScriptFailure(error)));
  } finally {
    readline.close();
  }
}
