// Parses the subset of psql's arguments that the built-in SQL client supports.

import { parseArgs } from 'node:util';
import { UnderstudyError } from '@understudy/core/cluster';
import type { ResultFormat } from './result-format.ts';

export interface SqlClientArguments extends ResultFormat {
  /** The arguments of -c and -f, in order. The file `-` is stdin. */
  readonly actions: readonly { readonly kind: 'command' | 'file'; readonly value: string }[];
  readonly database: string | undefined;
  readonly stopsOnError: boolean;
  readonly isSingleTransaction: boolean;
}

const OPTIONS = {
  command: { type: 'string', short: 'c', multiple: true },
  file: { type: 'string', short: 'f', multiple: true },
  dbname: { type: 'string', short: 'd' },
  set: { type: 'string', short: 'v', multiple: true },
  variable: { type: 'string', multiple: true },
  'field-separator': { type: 'string', short: 'F' },
  'no-align': { type: 'boolean', short: 'A' },
  'tuples-only': { type: 'boolean', short: 't' },
  quiet: { type: 'boolean', short: 'q' },
  'no-psqlrc': { type: 'boolean', short: 'X' },
  'single-transaction': { type: 'boolean', short: '1' },
} as const;

/** Throws `missing-program` for an argument that needs psql. */
export function parseSqlClientArguments(args: readonly string[]): SqlClientArguments {
  // Strict parsing would refuse a value that begins with a dash, such as an SQL comment.
  const { tokens } = parseArgs({ args: [...args], options: OPTIONS, strict: false, tokens: true });
  const actions: SqlClientArguments['actions'][number][] = [];
  const values = new Map<string, string | undefined>();
  let stopsOnError = true;
  for (const token of tokens) {
    if (token.kind === 'option-terminator') continue;
    if (token.kind === 'positional') {
      if (values.has('dbname')) throw needsPsqlError(token.value);
      values.set('dbname', token.value);
      continue;
    }
    const { name, rawName, value } = token;
    if (!Object.hasOwn(OPTIONS, name)) throw needsPsqlError(rawName);
    if (OPTIONS[name as keyof typeof OPTIONS].type === 'string' && value === undefined)
      throw needsPsqlError(`${rawName} without a value`);
    if (value === undefined) values.set(name, value);
    else if (name === 'command' || name === 'file') actions.push({ kind: name, value });
    else if (name === 'set' || name === 'variable') {
      const match = /^ON_ERROR_STOP=(?:(1|on|true|yes|)|0|off|false|no)$/i.exec(value);
      if (match === null) throw needsPsqlError(`${rawName} ${value.split('=')[0]}`);
      stopsOnError = match[1] !== undefined;
    } else values.set(name, value);
  }
  return {
    actions,
    database: values.get('dbname'),
    stopsOnError,
    isSingleTransaction: values.has('single-transaction'),
    separator: values.has('no-align') ? (values.get('field-separator') ?? '|') : null,
    isTuplesOnly: values.has('tuples-only'),
    isQuiet: values.has('quiet'),
  };
}

function needsPsqlError(argument: string): UnderstudyError {
  return new UnderstudyError('missing-program', {
    program: 'psql',
    hint: `The built-in client does not support ${argument}, only -c, -f, -d, -1, -A, -F, -t, -q, -X and -v ON_ERROR_STOP. Install psql (apt install postgresql-client).`,
  });
}
