import { expect, it } from 'vitest';
import { withDockerVariables } from '../../src/cli/options/docker-variables.ts';
import { parseSqlClientArguments } from '../../src/cli/sql/arguments.ts';
import { formatResult } from '../../src/cli/sql/result-format.ts';

it.each([
  [['-Atc', '-- a'], { actions: [{ kind: 'command', value: '-- a' }], separator: '|', isTuplesOnly: true }],
  [['--file=a', '-c', 'b'], { actions: [{ kind: 'file' }, { kind: 'command' }], separator: null }],
  [['-v', 'ON_ERROR_STOP=off', '-1', 'shop'], { stopsOnError: false, isSingleTransaction: true, database: 'shop' }],
  [[], { actions: [], stopsOnError: true }],
])('the built-in client understands %j', (args, expected) =>
  expect(parseSqlClientArguments(args)).toMatchObject(expected),
);

it.each([[['-c']], [['--csv']], [['-v', 'a=1']], [['shop', 'alice']]])('the built-in client refuses %j', args =>
  expect(() => parseSqlClientArguments(args)).toThrow('psql'),
);

it('aligns a result as psql does', () => {
  const columns = [
    { name: 'i', dataTypeID: 23 },
    { name: 'name', dataTypeID: 25 },
  ];
  const rows = [
    ['100', 'a'],
    ['2', null],
  ];
  const format = { separator: null, isTuplesOnly: false, isQuiet: false };
  expect(formatResult({ columns, rows, tag: 'SELECT 2' }, format).join('\n')).toBe(
    '  i  | name \n-----+------\n 100 | a\n   2 | \n(2 rows)\n',
  );
});

it("prefers Understudy's variables to Docker's", async () => {
  const env = { POSTGRES_USER: 'a', POSTGRES_DB: 'b', UNDERSTUDY_DATABASE: 'c' };
  expect(await withDockerVariables({ env, cwd: '/' })).toMatchObject({
    UNDERSTUDY_USER: 'a',
    UNDERSTUDY_DATABASE: 'c',
  });
});
