import { expect, test } from 'vitest';
import { classifyTableChange, listDefinitionChanges, parseRolesDump } from '../../src/import/source-changes.ts';

const column = (name: string, xmin = '1', hasMissing = false) => ({ name, xmin, hasMissing });
const [a, b, c] = [column('a'), column('b'), column('c', '1', true)];

test.each([
  ['TRUNCATE', { file: '2' }, 'none'],
  ['a new column', { columns: [a, b, c, column('d')] }, 'none'],
  ['SET NOT NULL', { columns: [column('a', '2'), b, c] }, 'altered'],
  ['TYPE … USING', { file: '2', columns: [column('a', '2'), b, column('c', '2')] }, 'rewritten'],
  ['names swapped twice', { columns: [column('a', '2'), column('b', '2'), c] }, 'replaced'],
  ['a column added again', { columns: [a, b, column('dropped', '2'), c] }, 'replaced'],
  ['a table created again', { identity: '2' }, 'replaced'],
])('classifies %s', (_, change, expected) => {
  const before = { identity: '1', file: '1', columns: [a, b, c] };
  expect(classifyTableChange(before, { ...before, ...change })).toBe(expected);
});

test.each([
  ["ALTER ROLE app WITH NOLOGIN CONNECTION LIMIT 0 PASSWORD 'b';", []],
  ["ALTER ROLE app WITH LOGIN;\nALTER ROLE app SET key TO 'secret';", ['changed role app']],
  ['ALTER ROLE app WITH LOGIN;\nGRANT staff TO app;', ['changed role app (now has GRANT staff TO app)']],
  ['CREATE ROLE "a b";', ['dropped role app', 'new role "a b"']],
])('names the changed roles in %j', (after, expected) => {
  const before = parseRolesDump("ALTER ROLE app WITH LOGIN PASSWORD 'a';");
  expect(listDefinitionChanges(before, parseRolesDump(after))).toEqual(expected);
});
