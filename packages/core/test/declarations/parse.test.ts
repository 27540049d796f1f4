import { describe, expect, test } from 'vitest';
import { MAX_DECLARED, parseDeclarations } from '../../src/declarations/index.ts';
import { formatSettingArguments, showName } from '../../src/declarations/sql-text.ts';

const listProblems = (content: Record<string, unknown>): string[] =>
  parseDeclarations(content).problems.map(({ path, message }) => `${path.join('.')} ${message}`);
const listNames = (length: number): string[] => Array.from({ length }, (_, i) => `name${i}`);
const toEntries = (length: number) => Object.fromEntries(listNames(length).map(name => [name, null]));

describe('each limit admits its own value, and nothing beyond', () => {
  test.each<[string, number, (size: number) => Record<string, unknown>]>([
    ['roles', MAX_DECLARED.roles, size => ({ roles: toEntries(size) })],
    ['databases', MAX_DECLARED.databases, size => ({ databases: toEntries(size) })],
    ['the bytes of a name', 63, size => ({ roles: { [`${'é'.repeat(31)}${'x'.repeat(size - 62)}`]: null } })],
    ['readers', 1000, size => ({ databases: { a: { readers: listNames(size) } } })],
    ['a value', 1000, size => ({ roles: { a: { settings: { 'app.x': 'x'.repeat(size) } } } })],
    ['a negative connection limit', 1, size => ({ roles: { a: { connectionLimit: `-${size}` } } })],
  ])('%s', (_, limit, build) => {
    expect([limit, limit + 1].map(size => listProblems(build(size)).length)).toEqual([0, 1]);
  });
});

test.each<[Record<string, unknown>, string]>([
  [{ roles: ['a'] }, 'roles must hold keys and values'],
  [{ roles: { a: { login: 'maybe' } } }, 'roles.a.login must be true or false'],
  [{ roles: { a: { memberOf: 'b' } } }, 'roles.a.memberOf must be a list'],
  [{ roles: { a: { memberOf: ['understudy_agent'] } } }, 'roles.a.memberOf.0 is a role of Understudy itself'],
  [{ roles: { public: null } }, 'roles.public is a name that PostgreSQL reserves'],
  [{ roles: { a: { passwordEnv: 'A', passwordFile: 'a' } } }, 'roles.a.passwordFile cannot be used with passwordEnv'],
  [{ roles: { a: { settings: { 'x; y': '1' } } } }, 'is not the name of a setting'],
  [{ roles: { a: { settings: { TimeZone: 'UTC', timezone: 'UTC' } } } }, 'is given twice'],
  [{ roles: { a: { settings: { search_path: '"a, b' } } } }, 'has a quote that does not enclose a name'],
  [{ roles: { a: { absent: true } }, databases: { d: { owner: 'a' } } }, 'names a, which is declared as absent'],
  [{ databases: { d: { absent: true } } }, 'a database is never dropped'],
  [{ databases: { understudy_agent: null } }, 'is a reserved name'],
])('%j is refused', (content, message) => {
  expect(listProblems(content)).toEqual([expect.stringContaining(message)]);
});

test('a key with a mistake is left out, and the others stay', () => {
  const { declarations } = parseDeclarations({ roles: { a: { login: 'no', connectionLimit: 'many' } } });
  expect(declarations.roles.get('a')).toEqual({ login: false });
});

test.each([
  ['work_mem', "8'\\MB", "E'8''\\\\MB'"],
  ['search_path', ' Shop ,"Shop", "a"", b"', `E'shop', E'Shop', E'a", b'`],
  ['search_path', '""', "''"],
  ['session_preload_libraries', '$libdir/Auto', "E'$libdir/Auto'"],
])('%s = %s becomes %s', (name, value, expected) => {
  expect(formatSettingArguments(name, value)).toBe(expected);
});

test('a name cannot control a terminal', () => {
  expect(['a.b@c', 'a\nb', '\u001b[2J\u202e'].map(showName)).toEqual(['a.b@c', '"a\\nb"', '"\\u001b[2J\\u{202e}"']);
});
