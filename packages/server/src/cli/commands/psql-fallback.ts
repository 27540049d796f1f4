// A fallback for `understudy psql -c …` on machines that have no psql: runs the statements through the `pg` driver.

import { EXIT_CODES, type ExitCode, UnderstudyError } from '@understudy/core/cluster';
import type { QueryArrayResult } from 'pg';
import type { Terminal } from '../context/terminal.ts';
import { errorMessage } from '../output/failure.ts';

/** The subset of psql's flags that the fallback supports: statements (-c) and tuples-only output (-t). */
export interface PsqlArguments {
  readonly statements: readonly string[];
  readonly tuplesOnly: boolean;
}

/** Parses psql's arguments. Returns null if they need the real psql. */
export function parsePsqlArguments(args: readonly string[]): PsqlArguments | null {
  const statements: string[] = [];
  let tuplesOnly = false;
  for (let i = 0; i < args.length; i++) {
    const argument = args[i]!;
    if (argument.startsWith('--command=')) statements.push(argument.slice('--command='.length));
    else if (argument === '--command' || /^-[AtqX]*c$/.test(argument)) {
      const statement = args[++i];
      if (statement === undefined) return null;
      statements.push(statement);
    } else if (!/^-[AtqX]+$/.test(argument)) return null;
    tuplesOnly ||= /^-[AqX]*t/.test(argument);
  }
  return statements.length === 0 || statements.some(statement => statement.startsWith('\\'))
    ? null
    : { statements, tuplesOnly };
}

/** Runs the statements of `-c` and prints their results. Throws `missing-program` for unsupported arguments. */
export async function runWithoutPsql(url: string, args: readonly string[], terminal: Terminal): Promise<ExitCode> {
  const parsedArgs = parsePsqlArguments(args);
  if (!parsedArgs) {
    throw new UnderstudyError('missing-program', {
      program: 'psql',
      hint: 'Install psql (apt install postgresql-client). Without it, only -c STATEMENT works, with -A, -t and -q.',
    });
  }
  const { default: pg } = await import('pg');
  const client = new pg.Client({ connectionString: url });
  client.on('notice', notice => terminal.err(`${notice.message}\n`));
  await client.connect();
  try {
    for (const statement of parsedArgs.statements) {
      const results = await client.query<unknown[]>({
        text: statement,
        rowMode: 'array',
        types: { getTypeParser: () => String },
      });
      for (const result of [results].flat()) terminal.out(formatResult(result, parsedArgs.tuplesOnly));
    }
    return EXIT_CODES.ok;
  } catch (error) {
    terminal.err(`ERROR:  ${errorMessage(error)}\n`);
    return EXIT_CODES.error;
  } finally {
    await client.end();
  }
}

/** Formats rows with | between columns, like `psql -A`. */
function formatResult(result: QueryArrayResult<unknown[]>, tuplesOnly: boolean): string {
  if (result.fields.length === 0)
    return tuplesOnly ? '' : `${[result.command, result.rowCount].filter(part => part !== null).join(' ')}\n`;
  const rows = result.rows.map(row => row.map(value => (value === null ? '' : String(value))).join('|'));
  const headerLines = tuplesOnly ? [] : [result.fields.map(field => field.name).join('|')];
  const footerLines = tuplesOnly ? [] : [`(${rows.length} row${rows.length === 1 ? '' : 's'})`];
  return [...headerLines, ...rows, ...footerLines].map(line => `${line}\n`).join('');
}
