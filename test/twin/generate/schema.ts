// Generates the schema of a scenario: tables, functions, and the views, operators, policies and triggers that call
// them.

import type { SeededRandom } from '../../../packages/core/test/sim/random.ts';
import { FUNCTION_BODIES, type GeneratedFunction, generateFunction } from './code.ts';
import type { Feature } from './features.ts';
import { HELPER_SETUP, STALE_SETUP, TENANT_SETUP } from './limits.ts';

/** The statements that create a scenario's objects, and the ways in which sessions can use them. */
export interface GeneratedSchema {
  readonly setup: readonly string[];
  /** Scalar expressions of type text. */
  readonly values: readonly string[];
  /** The readable relations, each with the columns id and name. */
  readonly relations: readonly string[];
  /** Statements that write to tables whose triggers, defaults or policies call a function. */
  readonly writes: readonly string[];
}

type IndirectCall = (
  code: GeneratedFunction,
  n: number,
  r: SeededRandom,
) => { setup: string[]; values?: string[]; relations?: string[]; writes?: string[] };

/** Picks a wrapper's volatility. It may be STABLE only if the number of calls does not matter. */
const pickVolatility = (code: GeneratedFunction, r: SeededRandom): string =>
  code.as === 'any' ? r.pick(['stable', 'stable', 'volatile']) : 'volatile';

const rows = `select i, 1 + i % 2, 'n' || i from generate_series(1, 3) i`;

/** The ways in which an ordinary statement can call a function without naming it. */
const INDIRECT_CALLS: Readonly<Partial<Record<Feature, readonly IndirectCall[]>>> = {
  views: [
    ({ name }, n) => ({
      setup: [`create view w§a.v${n} as select id, ${name}(id) as name from w§a.item`],
      relations: [`w§a.v${n}`],
    }),
    ({ name }, n) => ({
      setup: [`create view w§a.v${n} as select 1 as id, ${name}(1) as name`],
      relations: [`w§a.v${n}`],
    }),
    ({ name }, n) => ({
      setup: [
        `create view w§a.u${n} as select 2 as id, ${name}(2) as name`,
        `create view w§a.v${n} with (security_barrier) as select id, name from w§a.u${n} where id > 0`,
      ],
      relations: [`w§a.v${n}`],
    }),
    (code, n, r) => ({
      setup: [
        `create function w§a.s${n}() returns table(id int, name text) ${pickVolatility(code, r)} language sql as $$ select 1, ${code.name}(1) $$`,
      ],
      relations: [`w§a.s${n}()`],
    }),
  ],
  operators: [
    (code, n, r) => ({
      setup: [
        `create function w§a.o${n}(a int, b int) returns text ${pickVolatility(code, r)} language sql as $$ select ${code.name}(a + b) $$`,
        `create operator w§a.@@${'@'.repeat(n)} (leftarg = int, rightarg = int, function = w§a.o${n})`,
      ],
      values: [`1 operator(w§a.@@${'@'.repeat(n)}) 1`],
    }),
    (code, n, r) => ({
      setup: [
        `create type w§a.box${n} as (v int)`,
        `create function w§a.c${n}(w§a.box${n}) returns text ${pickVolatility(code, r)} language sql as $$ select ${code.name}($1.v) $$`,
        `create cast (w§a.box${n} as text) with function w§a.c${n}(w§a.box${n})`,
      ],
      values: [`row(2)::w§a.box${n}::text`],
    }),
    (code, n, r) => ({
      setup: [
        `create function w§a.g${n}(text, int) returns text ${pickVolatility(code, r)} language sql as $$ select ${code.name}($2) $$`,
        `create aggregate w§a.a${n}(int) (sfunc = w§a.g${n}, stype = text)`,
      ],
      values: [`w§a.a${n}(1)`],
    }),
    (code, n, r) => ({
      setup: [
        `create function w§a.h${n}(x text default ${code.name}(1)) returns text ${pickVolatility(code, r)} language sql as $$ select x $$`,
      ],
      values: [`w§a.h${n}()`],
    }),
  ],
  domains: [
    ({ name }, n) => ({
      setup: [`create domain w§a.d${n} as int check (${name}(value) is not null)`],
      values: [`2::w§a.d${n}::text`],
    }),
  ],
  policies: [
    ({ name }, n) => ({
      setup: [
        `create table w§a.p${n}(id int, tenant int, name text)`,
        `insert into w§a.p${n} ${rows}`,
        `alter table w§a.p${n} enable row level security`,
        `create policy own on w§a.p${n} using (${name}(tenant) is not null)`,
      ],
      relations: [`w§a.p${n}`],
      writes: [`update w§a.p${n} set name = name || '+' where id = 1`],
    }),
    ({ name }, n) => ({
      setup: [
        `create table w§a.p${n}(id int, tenant int, name text)`,
        `insert into w§a.p${n} ${rows}`,
        `alter table w§a.p${n} enable row level security`,
        `create policy own on w§a.p${n} using (tenant::text = ${name}(1))`,
      ],
      relations: [`w§a.p${n}`],
    }),
  ],
  triggers: [
    ({ name }, n) => ({
      setup: [`create table w§a.e${n}(id int, name text default ${name}(1))`],
      relations: [`w§a.e${n}`],
      writes: [`insert into w§a.e${n}(id) values (1) returning name`],
    }),
    ({ name }, n) => ({
      setup: [
        `create table w§a.e${n}(id int, name text)`,
        `create function w§a.t${n}() returns trigger language plpgsql as $$ begin new.name := ${name}(new.id); return new; end $$`,
        `create trigger t before insert or update on w§a.e${n} for each row execute function w§a.t${n}()`,
      ],
      relations: [`w§a.e${n}`],
      writes: [
        `insert into w§a.e${n}(id) values (1) returning name`,
        `update w§a.e${n} set id = 2 returning id`,
        `copy w§a.e${n}(id) from stdin`,
      ],
    }),
    ({ name }, n) => ({
      setup: [
        `create table w§a.e${n}(id int, name text)`,
        `create rule r as on insert to w§a.e${n} do also update w§a.e${n} set name = ${name}(id) where name is null`,
      ],
      relations: [`w§a.e${n}`],
      writes: [`insert into w§a.e${n}(id) values (1)`],
    }),
    ({ name }, n) => ({
      setup: [`create table w§a.e${n}(id int check (${name}(id) is not null), name text)`],
      relations: [`w§a.e${n}`],
      writes: [`insert into w§a.e${n}(id) values (2)`],
    }),
    ({ name, as }, n) =>
      as === 'volatile'
        ? { setup: [] }
        : {
            setup: [
              `create function w§a.i${n}(int) returns text immutable language plpgsql as $$ begin return ${name}($1); end $$`,
              `create table w§a.e${n}(id int, name text generated always as (w§a.i${n}(id)) stored)`,
            ],
            relations: [`w§a.e${n}`],
            writes: [`insert into w§a.e${n}(id) values (1)`],
          },
    ({ name }, n) => ({
      setup: [
        `create table w§a.e${n}(id int, name text) partition by list (id)`,
        `create table w§a.e${n}_one partition of w§a.e${n} for values in (1)`,
        `create table w§a.e${n}_rest partition of w§a.e${n} default`,
        `create function w§a.t${n}() returns trigger language plpgsql as $$ begin perform ${name}(new.id); return null; end $$`,
        `create trigger t after insert on w§a.e${n}_rest for each row execute function w§a.t${n}()`,
      ],
      relations: [`w§a.e${n}`],
      writes: [`insert into w§a.e${n}(id) values (1), (2)`],
    }),
  ],
};

const BASE_SETUP = [
  'create schema w§a authorization twin_owner',
  'create schema w§b authorization twin_owner',
  'set local role twin_owner',
  'grant usage on schema w§a, w§b to public',
  'alter default privileges in schema w§a, w§b grant all on tables to public',
  'alter default privileges in schema w§a, w§b grant all on sequences to public',
  'create table w§a.item(id int primary key, name text, n int default 0)',
  'create table w§b.item(id int primary key, name text, n int default 0)',
  `insert into w§a.item select i, 'a' || i from generate_series(1, 3) i`,
  `insert into w§b.item select i, 'b' || i from generate_series(1, 2) i`,
  'create table w§a.log(i serial, what text)',
  'create sequence w§a.seq',
  'create unlogged table w§a.scratch as select 1 as id, $$s$$::text as name',
];

/** Creates a role that is private to this run. */
const RUN_ROLE_SETUP = ['set local scram_iterations = 1', `create role r§ login password 'twin'`];

export function generateSchema(r: SeededRandom, on: (feature: Feature) => boolean): GeneratedSchema {
  const setup = on('role-defaults') ? [...RUN_ROLE_SETUP, ...BASE_SETUP] : [...BASE_SETUP];
  if (on('helpers')) setup.push(...HELPER_SETUP);
  if (on('stale')) setup.push(...STALE_SETUP);
  if (on('tenants')) setup.push(...TENANT_SETUP);
  const values: string[] = [];
  const relations = ['w§a.item', 'w§b.item', 'item'];
  const writes: string[] = [];
  const bodies = FUNCTION_BODIES.filter(({ feature }) => on(feature));
  const indirectCalls = (Object.keys(INDIRECT_CALLS) as Feature[]).filter(on).map(feature => INDIRECT_CALLS[feature]!);
  const count = bodies.length === 0 ? 0 : r.int(1, 4);
  for (let n = 1; n <= count; n++) {
    const code = generateFunction(r, `w§a.f${n}`, bodies);
    setup.push(code.sql);
    values.push(`${code.name}(${r.int(1, 3)})`);
    if (indirectCalls.length === 0) continue;
    const made = r.pick(r.pick(indirectCalls))(code, n, r);
    setup.push(...made.setup);
    values.push(...(made.values ?? []));
    relations.push(...(made.relations ?? []));
    writes.push(...(made.writes ?? []));
  }
  return { setup, values, relations, writes };
}
