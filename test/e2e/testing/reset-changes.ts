// A schema, the changes that a reset must undo, and a dump to compare.

export const SCHEMA = `
  create role clerk;
  create type mood as enum ('calm');
  create table users (id serial primary key, name text unique, dropped int, t jsonb, score float8, born timestamptz, moods mood[]);
  alter table users drop dropped;
  insert into users (name, t, score, born, moods) values
    ('ann', '{"a": "\\\\"}', 0.1::float8 + 0.2, '2020-01-01 12:00+02', '{calm,NULL}'), ('bob', null, null, null, '{}'), ('o''hara', 'null', 'NaN', 'infinity', null);
  create table "Orders" (id int generated always as identity primary key, owner int references users on delete cascade,
    price int, doubled int generated always as (price * 2) stored);
  insert into "Orders" (owner, price) values (1, 5), (2, 7);
  create table notes (id serial, body text);
  create table audit (what text);
  create function audit() returns trigger language plpgsql as $$ begin insert into public.audit values (tg_op); return null; end $$;
  create trigger audit after insert or update or delete on "Orders" for each row execute function audit();
  create table watched (n int);
  create trigger audit after delete on watched execute function audit();
  alter table watched enable always trigger audit;
  create table events (day int, what text) partition by range (day);
  create table early partition of events for values from (0) to (10);
  create table late partition of events for values from (10) to (20);
  insert into events values (1, 'a'), (11, 'b');
  create table parent (n int);
  create table child () inherits (parent);
  insert into parent values (1);
  insert into child values (2);
  create table hidden as select 1 as n;
  alter table hidden enable row level security, force row level security;
  create unlogged table cache (n int);
  create table big as select generate_series(1, 6000) as n;
  create materialized view names as select name from users;
  create unique index on names (name);
  create sequence cached cache 10;
  select lo_from_bytea(4711, 'abc');
  alter database shop set work_mem = '5MB';
  grant create on database shop to clerk`;

/** These succeed in this order, and need no copy. */
export const ROW_CHANGES: readonly string[] = [
  "insert into users (name) values ('new ' || random())",
  "update users set score = 1 where name = 'ann'",
  'insert into "Orders" (owner, price) values (1, 9)',
  'update "Orders" set price = price + 1',
  "delete from users where name = 'bob'",
  "delete from users where name = 'ann'; insert into users (id, name) values (1, 'ann')",
  "insert into notes (body) select repeat('x', 9000) || random()",
  "begin; insert into notes (body) values ('undone'); rollback",
  "begin; savepoint s; insert into notes (body) values ('nested'); release s; commit",
  "select setval('notes_id_seq', 1, true)",
  'update events set day = 19 - day',
  "insert into events values (3, 'c')",
  'update parent set n = n + 1',
  'delete from only parent',
  'delete from hidden',
  'insert into cache values (1)',
  'insert into big values (0)',
  'select from users for update',
];

export const COPYING_CHANGES: readonly string[] = [
  'create table extra ()',
  'drop table notes',
  'alter table users add note text',
  "alter table notes alter body set default 'x'",
  'create index on notes (body)',
  'truncate events',
  'alter table "Orders" disable trigger audit',
  'drop trigger audit on "Orders"',
  "create or replace function audit() returns trigger language plpgsql as 'begin return new; end'",
  'alter table events detach partition late',
  'create table later partition of events default',
  "alter type mood add value 'wild'",
  "comment on table users is 'people'",
  'alter sequence notes_id_seq restart 50',
  "select nextval('cached')",
  'grant select on users to clerk',
  'alter default privileges grant select on tables to clerk',
  'revoke create on database shop from clerk',
  "alter database shop set work_mem = '6MB'",
  "alter role clerk in database shop set work_mem = '7MB'",
  'select lo_create(0)',
  "select lo_put(4711, 0, 'x')",
  'select lo_unlink(4711)',
  "insert into users (name) values ('view'); refresh materialized view names",
  "insert into users (name) values ('view'); refresh materialized view concurrently names",
  'insert into watched values (1)',
  'update big set n = 0 where n = 1',
];

/**
 * Dumps every row of every table and catalog in physical order, the sequences, and the database's own properties.
 * pg_dump would show less, and not every provider of PostgreSQL has it. The figures of VACUUM and ANALYZE are left out.
 */
export const DUMP_SQL = `
  select c.oid::regclass::text as name, case when c.oid < 16384 or relname = 'big' then md5(contents) else contents end
  from pg_class c, cast(query_to_xml(format(case
      when relkind = 'S' then 'select last_value, is_called from %s'
      when relname = 'pg_class' then 'select oid, relname, relacl, reloptions, relispartition, relrowsecurity from %s'
      else 'select string_agg(row(r.*)::text, '';'') from only %s r' end, c.oid::regclass), true, true, '') as text) contents
  where relkind in ('r', 'm', 'S') and not relisshared and relname !~ '^pg_statistic(_ext_data)?$'
  union all select 'database', concat(datdba, (select array_agg(a::text order by a::text) from unnest(datacl) a),
    array(select setconfig::text from pg_db_role_setting where setdatabase = d.oid))
  from pg_database d where datname = current_database()
  order by 1`;
