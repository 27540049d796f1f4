// Generates the router's limits, and the requests that reach them.

import type { SeededRandom } from '../../../packages/core/test/sim/random.ts';
import type { Message, RouterLimits, Step } from '../scenario.ts';

/** The value of each limit that a seed may draw instead of the default. */
const SMALL_LIMITS: Readonly<Record<string, readonly number[]>> = {
  maxAnalyzedBytes: [200],
  maxBatchBytes: [200, 1_000],
  maxRetainedBytes: [200],
  maxServerStatements: [2],
  // About two entries.
  statementCacheMb: [0.01],
  poolSize: [1, 2],
};

export const generateLimits = (r: SeededRandom): RouterLimits =>
  Object.fromEntries(
    Object.entries(SMALL_LIMITS).flatMap(([name, values]) => (r.chance(0.5) ? [[name, r.pick(values)]] : [])),
  );

export const HELPER_SETUP: readonly string[] = [
  `create function w§a.put(name text, value text) returns text language sql as 'select set_config(name, value, false)'`,
];

export const STALE_SETUP: readonly string[] = [
  `create function w§a.late() returns text stable language sql as $$ select 'early' $$`,
  'create view w§a.late_view as select w§a.late()',
];

export const TENANT_SETUP: readonly string[] = [
  ...['w§a.event', 'w§b.event', 'w§a.secret'].map(
    name =>
      `create table ${name} as select '2025-01-01 00:00+00'::timestamptz + i * interval '1 hour' as at from generate_series(-20, 20) i`,
  ),
  'alter table w§a.secret enable row level security',
  'create policy everything on w§a.secret using (true)',
];

const SETTINGS = [
  ['app¤.who', 'p'],
  ['app¤.tenant', 'acme'],
  ['app¤.tenant', 'zeta'],
  ['role', 'twin_ann'],
  ['role', 'none'],
  ['search_path', 'w§b'],
  ['TimeZone', 'Asia/Tokyo'],
  ['application_name', 'batch'],
] as const;
const READ_SETTINGS = `select current_user, nullif(current_setting('app¤.tenant', true), ''), nullif(current_setting('app¤.late', true), ''), current_setting('timezone')`;
const LONG_INSERT = `insert into w§a.log(what) values (left('${'x'.repeat(200)}', 1))`;

const say = (session: string, ...messages: Message[]): Step => ({ kind: 'say', session, messages });
const query = (session: string, sql: string): Step => say(session, { type: 'Q', sql });
const execute = (statement: string, values: readonly string[] = []): Message[] => [
  { type: 'B', portal: '', statement, values, binary: false },
  { type: 'E', portal: '', maxRows: 0 },
];
const run = (sql: string, values?: readonly string[]): Message[] => [
  { type: 'P', name: '', sql },
  ...execute('', values),
];
const some = <T>(r: SeededRandom, most: number, make: () => readonly T[]): T[] =>
  Array.from({ length: r.int(1, most) }, make).flat();

/** Generates a batch or a script that changes settings among other work, and a read of those settings. */
export function generateSettingChanges(session: string, r: SeededRandom): Step[] {
  const call = (name: string, value: string): string =>
    r.pick([
      `select set_config(${name}, ${value}, false)`,
      `select set_config(${name}::text, ${value}, false)`,
      `select w§a.put(${name}, ${value})`,
      `/* tenant */ select w§a.put(${name}::text, ${value}) as put`,
    ]);
  const batch = (): Message[] =>
    some(r, 3, () =>
      r.chance(0.3)
        ? run('insert into w§a.log(what) values (left($1, 1))', ['x'.repeat(200)])
        : run(call('$1', '$2'), r.pick(SETTINGS)),
    );
  const script = some(r, 4, () => {
    const [name, value] = r.pick(SETTINGS);
    return [
      r.chance(0.4)
        ? LONG_INSERT
        : r.chance(0.1)
          ? r.pick(['reset all', 'reset role', 'begin; commit'])
          : call(`'${name}'`, `'${value}'`),
    ];
  });
  const change = r.pick([
    query(session, script.join('; ')),
    say(session, ...batch(), { type: 'S' }),
    say(session, ...batch(), { type: 'H' }, { type: 'wait' }, ...batch(), { type: 'S' }),
  ]);
  return [change, query(session, READ_SETTINGS)];
}

/** Generates a migration that gives a function effects on the session, and calls that follow at once. */
export function generateFunctionChange(sessions: readonly string[], r: SeededRandom): Step[] {
  const body = r.pick([
    `set_config('app¤.late', '${r.int(1, 9)}', false)`,
    'pg_try_advisory_lock(¤, 3)::text',
    `'plain'`,
  ]);
  const ddl = `create or replace function w§a.late() returns text language sql as $$ select ${body} $$`;
  const call = (): string => r.pick(['select w§a.late()', 'select * from w§a.late_view']);
  const migration = r.pick([
    [ddl],
    [`${LONG_INSERT}; ${ddl}`],
    [`do $do$ begin ${ddl}; end $do$`],
    [`${ddl}; ${call()}`],
    ['begin', ddl, call(), 'commit'],
  ]);
  const callers = some(r, 2, () => [r.pick(sessions)]);
  return [
    { kind: r.pick(['stale', 'fresh'] as const) },
    { kind: 'connect', session: 'm', user: 'twin_owner', settings: {} },
    ...migration.map(sql => query('m', sql)),
    ...callers.map(session => query(session, call())),
    { kind: r.pick(['stale', 'fresh', 'fresh'] as const) },
    ...[...callers, 'm'].map(session => query(session, READ_SETTINGS)),
    query('m', 'select pg_advisory_unlock_all()'),
  ];
}

const TENANT_CHANGES = [
  'search_path = w§a',
  'search_path = w§b',
  'search_path = nowhere, w§a',
  'role twin_ann',
  'role none',
  `timezone = 'Asia/Tokyo'`,
  `timezone = 'America/New_York'`,
  `timezone = 'UTC'`,
];

/** Generates runs of a prepared statement whose constant depends on the time zone, for changing tenants. */
export function generateTenantRuns(session: string, r: SeededRandom): Step[] {
  const table = r.pick(['event', 'event', 'w§a.event', 'w§a.secret']);
  const sql = `${r.pick([`select count(*) from ${table}`, `update ${table} set at = at`])} where at >= '2025-01-01'`;
  const asTenant = (messages: Message[]): Step[] => {
    const isLocal = r.chance(0.3);
    const changes = some(r, 3, () => [query(session, `set ${isLocal ? 'local ' : ''}${r.pick(TENANT_CHANGES)}`)]);
    const steps = [...changes, say(session, ...messages, { type: 'S' })];
    return isLocal ? [query(session, 'begin'), ...steps, query(session, 'commit')] : steps;
  };
  return [
    query(session, 'set search_path = w§a'),
    ...asTenant([{ type: 'P', name: 'dated', sql }, ...(r.chance(0.7) ? execute('dated') : [])]),
    ...some(r, 5, () => asTenant(execute('dated'))),
    say(session, { type: 'C', of: 'S', name: 'dated' }, { type: 'S' }),
  ];
}
