// Protocol-level scenarios in which the schema changes while a client uses prepared or unnamed statements. Each must
// get the same responses through the router as from PostgreSQL.

import { FRAME_HEADER_BYTES, frontend } from '@understudy/wire';
import { formatWireMessage, type ReceivedMessage } from '../../../../../test/support/wire-client.ts';

const { encodeBind, encodeDescribe: describeTarget, encodeExecute, encodeParse, encodeQuery, SYNC } = frontend;
const statement = (name: string) => ({ kind: 'statement', name }) as const;
const PORTAL = { kind: 'portal', name: '' } as const;

/** One step of a scenario: the client sends messages and reads the response, or another session changes the schema. */
export type ScenarioStep =
  | { readonly kind: 'send'; readonly messages: readonly Buffer[] }
  | { readonly kind: 'change'; readonly sql: string }
  /** A schema change made by the client itself. */
  | { readonly kind: 'own-change'; readonly sql: string };

const send = (...messages: Buffer[]): ScenarioStep => ({ kind: 'send', messages });
const change = (text: string): ScenarioStep => ({ kind: 'change', sql: text });
const ownChange = (text: string): ScenarioStep => ({ kind: 'own-change', sql: text });
const prepare = (text: string, name = 's'): ScenarioStep =>
  send(encodeParse(name, text), describeTarget(statement(name)), SYNC);
const run = (values: string[] = [], name = 's'): ScenarioStep =>
  send(encodeBind('', name, values), encodeExecute(), SYNC);
/** A parameterized query as drivers send it, using the unnamed statement. */
const unnamedQuery = (text: string, values: string[] = []): ScenarioStep =>
  send(encodeParse('', text), encodeBind('', '', values), describeTarget(PORTAL), encodeExecute(), SYNC);
const times = (count: number, step: ScenarioStep): ScenarioStep[] => Array.from({ length: count }, () => step);

/**
 * Executes a statement with an integer parameter in binary format, as a driver does once the server has described the
 * parameter as an integer.
 */
function runBinary(value: number, name = 's'): ScenarioStep {
  const body = Buffer.from(`\0${name}\0\0\x01\0\x01\0\x01\0\0\0\x04\0\0\0\0\0\0`, 'latin1');
  body.writeInt32BE(value, body.length - 6);
  const head = Buffer.from([0x42, 0, 0, 0, 0]);
  head.writeInt32BE(4 + body.length, 1);
  return send(Buffer.concat([head, body]), encodeExecute(), SYNC);
}

const PEOPLE =
  "drop table if exists people; create table people (id int, email text, name text); insert into people values (1, 'a@example.org', 'Ann')";
const ALL = 'select * from people';
const CHANGES: Readonly<Record<string, string>> = {
  'an added column': "alter table people add city text default 'Ulm'",
  'a replaced column': "alter table people drop email, add phone text default '555-0100'",
  'a renamed column': 'alter table people rename email to mail',
  'a column of another type': 'alter table people alter id type real',
  'a column of another length': 'alter table people alter email type varchar(20)',
  'the same columns in another order':
    "drop table people; create table people (id int, name text, email text); insert into people values (1, 'Ann', 'a@example.org')",
  'another table of the same shape':
    "drop table people; create table people (id int, email text, name text); insert into people values (2, 'b@example.org', 'Bob')",
  'a change that does not affect the result type': 'alter table people alter name set not null',
  'no table': 'drop table people',
};

export const SCHEMA_CHANGE_SCENARIOS: Readonly<
  Record<string, { readonly setup: string; readonly steps: readonly ScenarioStep[] }>
> = {
  ...Object.fromEntries(
    Object.entries(CHANGES).map(([name, text]) => {
      const one = unnamedQuery(`${ALL} where id = $1`, ['1']);
      const steps = [
        [prepare(ALL), ...times(3, run()), ...times(5, one), change(text), run(), run(), one, one],
        [send(encodeQuery('begin')), run(), run(), send(encodeQuery('rollback')), run()],
        [
          prepare(ALL, 's2'),
          run([], 's2'),
          send(encodeQuery('begin')),
          one,
          run([], 's2'),
          send(encodeQuery('rollback')),
        ],
      ].flat();
      return [name, { setup: PEOPLE, steps }];
    }),
  ),
  'a write whose result columns have changed is not executed': {
    setup: PEOPLE,
    steps: [
      prepare("insert into people (name) values ('Eve') returning *"),
      run(),
      change('alter table people add city text'),
      run(),
      send(encodeQuery('begin')),
      run(),
      send(encodeQuery('rollback')),
      send(encodeQuery('select count(*) from people')),
    ],
  },
  // A statement with a time literal is not shared, so the backend holds it as its unnamed statement.
  'such a write is not executed as the first statement of a transaction either': {
    setup: PEOPLE,
    steps: [
      prepare("insert into people (name) values ('today'::date::text) returning *"),
      change('alter table people add city text'),
      send(encodeQuery('begin')),
      run(),
      send(encodeQuery('commit')),
      send(encodeQuery('select count(*) from people')),
    ],
  },
  'parameters keep the types that were described to the client': {
    setup:
      "drop table if exists counted; create table counted (n int, v text); insert into counted values (7, 'seven')",
    steps: [
      prepare('select v from counted where n = $1'),
      runBinary(7),
      change('alter table counted alter n type bigint'),
      runBinary(7),
      send(encodeQuery('begin')),
      runBinary(7),
      send(describeTarget(statement('s')), SYNC),
      send(encodeQuery('commit')),
      prepare('select v from counted where n = $1', 's2'),
    ],
  },
  'an insert into a column of another type': {
    setup: 'drop table if exists named; create table named (name text)',
    steps: [
      prepare('insert into named values ($1) returning name'),
      ...times(5, unnamedQuery('insert into named values ($1) returning name', ['1'])),
      change('alter table named alter name type int using name::int'),
      run(['1']),
      ...times(3, unnamedQuery('insert into named values ($1) returning name', ['1'])),
      send(encodeQuery('begin')),
      unnamedQuery('insert into named values ($1) returning name', ['1']),
      send(encodeQuery('commit')),
    ],
  },
  'a statement parsed in a transaction that is rolled back': {
    setup: PEOPLE,
    steps: [
      send(encodeQuery('begin')),
      ownChange('alter table people add city text'),
      prepare(ALL),
      run(),
      unnamedQuery(ALL),
      send(encodeQuery('rollback')),
      run(),
      unnamedQuery(ALL),
      unnamedQuery(ALL),
    ],
  },
  'the search path leads to another table': {
    setup:
      "drop schema if exists north, south cascade; create schema north; create schema south; create table north.t (v int); create table south.t (v text); insert into north.t values (1); insert into south.t values ('one'); create table north.u as select 1 as v; create table south.u as select 2 as v",
    steps: [
      send(encodeQuery('set search_path = north')),
      prepare('select * from t where v = $1'),
      prepare('select * from u', 'u'),
      run(['1']),
      run([], 'u'),
      ...times(4, unnamedQuery('select * from t where v = $1', ['1'])),
      send(encodeQuery('set search_path = south')),
      run(['1']),
      run([], 'u'),
      ...times(2, unnamedQuery('select * from t where v = $1', ['one'])),
      send(encodeQuery('begin')),
      send(encodeQuery('set local search_path = north')),
      unnamedQuery('select * from t where v = $1', ['1']),
      run(['1']),
      send(encodeQuery('commit')),
      unnamedQuery('select * from t where v = $1', ['one']),
    ],
  },
  'a temporary table shadows another table': {
    setup: PEOPLE,
    steps: [
      prepare('select name from people'),
      ...times(5, unnamedQuery('select name from people')),
      send(encodeQuery("create temp table other (x int); create temp table people as select 'Tim'::text as name")),
      ...times(2, unnamedQuery('select name from people')),
      send(encodeQuery('drop table pg_temp.people')),
      unnamedQuery('select name from people'),
    ],
  },
  'definitions changed by code': {
    setup:
      "drop table if exists moments; create table moments (at timestamp); drop function if exists shift; create function shift() returns void language plpgsql as 'begin execute ''alter table moments alter at type timestamptz''; end'",
    steps: [
      ...times(5, unnamedQuery('insert into moments values ($1)', ['2026-01-01 12:00+02'])),
      unnamedQuery('select shift()'),
      ...times(2, unnamedQuery('insert into moments values ($1)', ['2026-01-01 12:00+02'])),
      send(encodeQuery('select * from moments')),
      send(encodeQuery("do $$ begin execute 'alter table moments alter at type timestamp'; end $$")),
      unnamedQuery('insert into moments values ($1)', ['2026-01-01 12:00+02']),
      send(encodeQuery('select * from moments')),
    ],
  },
  'a savepoint before the statement that is refused': {
    setup: PEOPLE,
    steps: [
      prepare("update people set name = 'Eve' returning *"),
      change('alter table people add city text'),
      send(encodeQuery('begin')),
      send(encodeQuery('savepoint a')),
      run(),
      send(encodeQuery('select 1')),
      send(encodeQuery('rollback to a')),
      send(encodeQuery('select name from people')),
      send(encodeQuery('commit')),
    ],
  },
  'an unnamed statement that is used again': {
    setup: PEOPLE,
    steps: [
      send(encodeParse('', `${ALL} where id = $1`), describeTarget(statement('')), SYNC),
      run(['1'], ''),
      change('alter table people alter id type bigint'),
      run(['1'], ''),
      send(encodeQuery('select 1')),
      run(['1'], ''),
    ],
  },
  'commands that are not queries': {
    setup: PEOPLE,
    steps: [
      prepare('begin', 'b'),
      prepare('fetch 1 from people_cursor', 'f'),
      prepare('commit', 'c'),
      prepare('show work_mem', 'w'),
      run([], 'b'),
      send(encodeQuery('declare people_cursor cursor for select * from people')),
      run([], 'f'),
      run([], 'c'),
      run([], 'b'),
      send(encodeQuery('declare people_cursor cursor for select name from people')),
      run([], 'f'),
      run([], 'c'),
      run([], 'w'),
    ],
  },
  'a table earlier in the search path': {
    setup: `${PEOPLE}; drop schema if exists earlier cascade; create schema earlier`,
    steps: [
      send(encodeQuery('set search_path = earlier, public')),
      ...times(5, unnamedQuery(ALL)),
      // The client makes this change itself, so that the router learns of it immediately in both variants of the test.
      ownChange("create table earlier.people as select 'Tim' as name"),
      ...times(2, unnamedQuery(ALL)),
    ],
  },
  'a temporary table for one transaction': {
    setup: PEOPLE,
    steps: [
      ...times(4, unnamedQuery('select name from people')),
      send(encodeQuery('begin')),
      send(encodeQuery("create temp table people on commit drop as select 'Tim' as name")),
      unnamedQuery('select name from people'),
      send(encodeQuery('commit')),
      ...times(2, unnamedQuery('select name from people')),
    ],
  },
  'a view, a function and a type of another shape': {
    setup:
      "drop view if exists seen; drop function if exists made; drop type if exists mood; create view seen as select 1 as a; create function made() returns int stable language sql as 'select 1'; create type mood as enum ('calm')",
    steps: [
      prepare('select * from seen'),
      prepare('select made()', 'f'),
      prepare('select $1::mood', 'm'),
      run(),
      run([], 'f'),
      run(['calm'], 'm'),
      change(
        "create or replace view seen as select 1 as a, 2 as b; drop function made; create function made() returns text stable language sql as 'select 1::text'; alter type mood add value 'wild'",
      ),
      run(),
      run([], 'f'),
      run(['wild'], 'm'),
      ...times(2, unnamedQuery('select made()')),
    ],
  },
};

/**
 * Formats a message like `formatWireMessage`, but adds column names and types. User-defined types are shown as `own`,
 * because their OIDs differ on every run.
 */
export function formatWithColumns(message: ReceivedMessage): string {
  const { type, frame } = message;
  if (type !== 't' && type !== 'T') return formatWireMessage(message);
  const columns: string[] = [];
  if (type === 't') {
    for (let at = FRAME_HEADER_BYTES + 2; at < frame.length; at += 4) columns.push(typeName(frame.readInt32BE(at)));
    return `t ${columns.join(' ')}`;
  }
  for (let at = FRAME_HEADER_BYTES + 2; at < frame.length;) {
    const end = frame.indexOf(0, at);
    columns.push(
      `${frame.toString('utf8', at, end)}:${typeName(frame.readInt32BE(end + 7))}:${frame.readInt32BE(end + 13)}`,
    );
    at = end + 19;
  }
  return `T ${columns.join(' ')}`;
}

const typeName = (oid: number): string => (oid < 16384 ? String(oid) : 'own');
