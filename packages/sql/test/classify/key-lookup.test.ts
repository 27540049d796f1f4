import { expect, test } from 'vitest';
import { EMPTY_CATALOG_LOOKUP } from '../../src/catalog/database-facts.ts';
import { isKeyLookup } from '../../src/classify/key-lookup.ts';
import { loadParser } from '../parser.ts';

const parser = await loadParser();
const KEYS: Record<string, string[][]> = { posts: [['id'], ['slug', 'tenant']], authors: [['id']] };
const check = (sql: string): boolean =>
  isKeyLookup(parser.parse(sql)!.stmts![0]!.stmt, {
    ...EMPTY_CATALOG_LOOKUP,
    getLookupKeys: (_, name) => KEYS[name] ?? [],
  });

test.each([
  'select * from posts where id = $1',
  'select "posts".* from "posts" where $1 = "posts"."id" limit $2',
  'select title as t from public.posts where tenant = $1 and slug = $2 limit 1',
  'select p.title, a.name from posts p left join authors a on a.id = p.author where p.id = $1',
])('one plan suits all values of: %s', sql => expect(check(sql)).toBe(true));

test.each([
  'select * from posts',
  'select * from posts where tenant = $1',
  'select * from posts where id = $1 and tenant = $2',
  'select * from posts where id = $1 or id = $2',
  'select * from posts where id > $1',
  'select * from posts where id = any($1)',
  'select * from posts where id = author',
  'select * from posts p (tenant, id) where id = $1',
  'select * from posts where id = $1 order by tenant limit 1',
  'select * from posts, authors where posts.id = $1',
  'select * from posts p join authors a on a.id = p.author where a.id = $1',
  'select * from authors a join posts p on a.id = p.author where a.id = $1',
  'select * from posts p right join authors a on a.id = p.author where p.id = $1',
  'select p.title from posts p join authors a on a.id = p.author where p.id = $1',
  'select id, (select count(*) from comments where post = $1) from posts where id = $1',
  'with posts as (table comments) select * from posts where id = $1',
  'select * from comments where id = $1',
  `select id as ${'a'.repeat(70)} from posts where id = $1`,
])('is planned each time: %s', sql => expect(check(sql)).toBe(false));
