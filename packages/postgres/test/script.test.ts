import { Readable } from 'node:stream';
import { describe, expect, it } from 'vitest';
import { ScriptInput } from '../src/script/input.ts';
import { parseMetaCommand } from '../src/script/meta-commands.ts';
import { StatementSplitter } from '../src/script/splitter.ts';

function split(script: string, hasStandardStrings = true): readonly string[] {
  const splitter = Object.assign(new StatementSplitter(), { hasStandardStrings });
  const items = script.split(/(?<=\n)/).flatMap(line => [...splitter.scanLine(line)]);
  return [...items, ...splitter.finish()].map(({ text }) => text.trim());
}

describe('splitting a script', () => {
  it.each([
    "select 'a;''b\\';",
    "select E'a\\';''\\';';",
    'select 1 as "a;""b";',
    'do $a$ begin\n\\x; $$; $b$; end $a$;',
    'select a$b$, $1;',
    'select /* a; /* b; */\n c; */ 1 -- d;\n;',
    '/* a;\n b */ select 1;',
    'create rule r as on insert to t do (select 1; select 2);',
    'CREATE OR REPLACE FUNCTION f() RETURNS int BEGIN ATOMIC\nselect case when true then 1 end; select 2;\nEND;',
    'begin;',
    "select date'a\\';",
  ])('keeps %j whole', statement => expect(split(`${statement} select 2`)).toEqual([statement, 'select 2']));

  it('takes a backslash as an escape if the server does', () =>
    expect(split("select 'a\\';'; select 2;", false)).toEqual(["select 'a\\';';", 'select 2;']));

  it('finds meta-commands, and drops comments between statements', () =>
    expect(split('-- a;\n\\restrict k\r\n/* b\n*/\nselect 1; \\q\n-- c')).toEqual([
      '\\restrict k',
      'select 1;',
      '\\q',
    ]));
});

describe('the data of COPY', () => {
  it.each([1, 2, 5, 1000])('ends at its marker, in chunks of %i bytes', async size => {
    const data = 'a\\.\n\\.b\n\xe9\r\\.\n';
    const chunks = `first\n${data}\\.\r\n\\.\nlast`.match(new RegExp(`.{1,${size}}`, 'gs'))!;
    const input = new ScriptInput(Readable.from(chunks.map(chunk => Buffer.from(chunk, 'latin1'))));
    const readCopyData = async (): Promise<string> =>
      Buffer.concat(await Readable.from(input.readCopyData()).toArray()).toString('latin1');
    const parts = [await input.readLine(), await readCopyData(), await readCopyData(), await input.readLine()];
    expect([parts, input.lineNumber, await input.readLine()]).toEqual([['first\n', data, '', 'last'], 7, null]);
  });
});

describe('meta-commands', () => {
  it.each([
    ['\\connect shop', 'shop'],
    ['\\c "A ""b"""', 'A "b"'],
    [`\\connect -reuse-previous=on "dbname='it\\'s-mine'"`, "it's-mine"],
    ['\\c', null],
  ])('%s', (text, database) => expect(parseMetaCommand(text)).toEqual({ kind: 'connect', database }));

  it.each(['\\dt;', '\\d;'])('%s lists the tables', text => {
    expect(parseMetaCommand(text)).toEqual({ kind: 'describe', name: null });
  });

  it.each(['\\df', '\\dt shop.*', '\\i other.sql', '\\c shop other_user', '\\c "host=elsewhere"', '\\restrict'])(
    'refuses %s',
    text => expect(() => parseMetaCommand(text)).toThrow(text.split(' ')[0]),
  );
});
