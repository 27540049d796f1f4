// Parses the meta-commands of psql that pg_dump and pg_dumpall write, `\quit`, and the simplest forms of `\d`.

import { ScriptError } from './input.ts';

export type MetaCommand =
  /** `database` is null to connect to the same database again. */
  | { readonly kind: 'connect'; readonly database: string | null }
  | { readonly kind: 'encoding'; readonly name: string }
  | { readonly kind: 'restrict' | 'unrestrict'; readonly key: string }
  /** `name` is null to list the tables. */
  | { readonly kind: 'describe'; readonly name: string | null }
  | { readonly kind: 'quit' };

/** Throws ScriptError for any other command or form. */
export function parseMetaCommand(text: string): MetaCommand {
  const [, name = '', argument = ''] = /^\\([^\s;]*)\s*(.*)$/s.exec(text.trim())!;
  if (name === 'q' || name === 'quit') return { kind: 'quit' };
  if (name === 'c' || name === 'connect') return { kind: 'connect', database: parseDatabase(argument) };
  if (name === 'd' || name === 'dt') {
    const relation = argument.replace(/\s*;$/, '');
    if (relation !== '' && (name === 'dt' || /^[^"]*[*?]/.test(relation)))
      throw new ScriptError(`\\${name} with a pattern needs psql`);
    return { kind: 'describe', name: relation === '' ? null : relation };
  }
  if (name !== 'restrict' && name !== 'unrestrict' && name !== 'encoding')
    throw new ScriptError(
      `\\${name} needs psql. The built-in client knows only \\d, \\dt, \\connect, \\encoding, \\restrict, \\unrestrict and \\quit`,
    );
  if (!/^[\w-]+$/.test(argument)) throw new ScriptError(`\\${name} needs one word as its argument`);
  return name === 'encoding' ? { kind: 'encoding', name: argument } : { kind: name, key: argument };
}

/** An unusual name comes as a connection string (appendPsqlMetaConnect in src/fe_utils/string_utils.c). */
function parseDatabase(argument: string): string | null {
  const word = argument.replace(/^-reuse-previous=on\s+/, '').replace(/\s*;$/, '');
  if (word === '' || word === '-') return null;
  const name = /^"((?:[^"]|"")+)"$/.exec(word)?.[1]?.replaceAll('""', '"') ?? /^[^\s"'\\]+$/.exec(word)?.[0] ?? '';
  const [, quoted, dbname = quoted] = /^dbname=(?:'((?:[^'\\]|\\.)+)'|([^\s'\\]+))$/.exec(name) ?? [];
  if (dbname !== undefined) return dbname.replaceAll(/\\(.)/g, '$1');
  if (name === '' || /=|:\/\//.test(name))
    throw new ScriptError('\\connect takes only the name of a database in the built-in client');
  return name;
}
