// The messages that drivers, frameworks and pools send around their reads. None of these sessions needs the primary.

import { frontend } from '@understudy/wire';

const { encodeBind, encodeClose, encodeDescribe, encodeExecute, encodeParse, encodeQuery, SYNC } = frontend;

/** The groups of messages that a client sends. It waits for one ReadyForQuery after each. */
export type DriverSession = readonly (readonly Buffer[])[];

const DESCRIBE_PORTAL = encodeDescribe({ kind: 'portal', name: '' });
const READ = 'SELECT count(*) FROM driven WHERE i = $1';
const SETTINGS = `SELECT current_user, current_setting('TimeZone'), current_setting('DateStyle'),
  current_setting('search_path'), current_setting('application_name'), current_setting('app.tenant', true)`;

const simple = (...texts: readonly string[]): DriverSession => texts.map(text => [encodeQuery(text)]);
const execute = (name: string, values: readonly string[] = []): DriverSession => [
  [encodeBind('', name, values), DESCRIBE_PORTAL, encodeExecute(), SYNC],
];
const unnamed = (text: string, values: readonly string[] = []): DriverSession => [
  [encodeParse('', text), ...execute('', values).flat()],
];
const prepare = (name: string, text: string): DriverSession => [[encodeParse(name, text), SYNC]];

/** PDO prepares each statement under a name, executes it, and drops it with SQL. */
const pdo = (text: string, values: readonly string[] = []): DriverSession => [
  ...prepare('pdo_stmt_00000001', text),
  ...execute('pdo_stmt_00000001', values),
  ...simple('DEALLOCATE pdo_stmt_00000001'),
];

export const DRIVER_SCHEMA = `
  CREATE ROLE reader; CREATE ROLE driver LOGIN PASSWORD 'secret' IN ROLE reader;
  ALTER ROLE driver SET log_min_duration_statement = 0;
  CREATE TABLE driven (i int); CREATE SEQUENCE driven_numbers;
  CREATE FUNCTION count_driven() RETURNS bigint STABLE LANGUAGE sql AS 'SELECT count(*) FROM driven';
  CREATE VIEW driven_count AS SELECT count_driven();
  GRANT ALL ON driven, driven_numbers, driven_count TO PUBLIC`;

/** By driver. The sessions need the objects of `DRIVER_SCHEMA`, and a login as `driver`. */
export const DRIVER_SESSIONS: Readonly<Record<string, DriverSession>> = {
  PDO: [...pdo(READ, ['1']), ...pdo(READ, ['2'])],
  'PDO with a DEALLOCATE as the first statement of a transaction': [
    ...prepare('pdo_stmt_00000002', READ),
    ...simple('BEGIN', 'DEALLOCATE pdo_stmt_00000002', 'COMMIT'),
  ],
  'PDO in a transaction': [
    ...simple('BEGIN'),
    ...pdo(READ, ['1']),
    ...pdo("SET LOCAL work_mem = '5MB'"),
    ...pdo(READ, ['2']),
    ...simple('COMMIT'),
  ],
  'PDO after an error in a transaction': [
    ...simple('BEGIN'),
    ...pdo(READ, ['one']),
    ...simple('', 'ROLLBACK', 'DEALLOCATE pdo_stmt_00000001'),
  ],
  'PDO in a read-only transaction': [...simple('BEGIN READ ONLY'), ...pdo(READ, ['1']), ...simple('COMMIT')],
  'psycopg 3 with prepared statements': [
    ...prepare('_pg3_0', READ),
    ...prepare('_pg3_1', READ),
    ...execute('_pg3_0', ['1']),
    ...unnamed('DEALLOCATE _pg3_0'),
    ...prepare('_pg3_0', READ),
    ...simple('BEGIN', 'ROLLBACK', 'DEALLOCATE ALL'),
    ...prepare('_pg3_1', READ),
  ],
  'a driver that describes and closes its statements': [
    [encodeParse('s', READ), encodeDescribe({ kind: 'statement', name: 's' }), SYNC],
    ...execute('s', ['1']),
    [encodeClose({ kind: 'statement', name: 's' }), SYNC],
    ...prepare('s', READ),
  ],
  'the pings of pools': [
    ...simple('', ';', '-- ping', 'SELECT 1', 'BEGIN', '', 'COMMIT'),
    ...unnamed(''),
    ...prepare('S_1', ''),
    ...execute('S_1'),
    [SYNC],
  ],
  MediaWiki: simple(
    "SET client_min_messages = 'ERROR'",
    "SET client_encoding = 'UTF8'",
    "SET datestyle = 'ISO, YMD'",
    "SET timezone = 'GMT'",
    "SET standard_conforming_strings = 'on'",
    "SET bytea_output = 'escape'",
    'SET search_path = wiki, public',
    SETTINGS,
  ),
  Laravel: [
    ...pdo("set names 'utf8'"),
    ...pdo("set time zone 'Asia/Tokyo'"),
    ...pdo('set search_path to "public"'),
    ...pdo(SETTINGS),
  ],
  Rails: simple(
    "SET client_min_messages TO 'warning'",
    'SET standard_conforming_strings = on',
    'SET intervalstyle = iso_8601',
    "SET SESSION timezone TO 'UTC'",
    'SET SESSION statement_timeout TO DEFAULT',
    ';',
    SETTINGS,
  ),
  Django: simple("SELECT set_config('TimeZone', 'Asia/Tokyo', false)", "SET ROLE 'reader'", SETTINGS),
  pgJDBC: [
    ...unnamed('SET extra_float_digits = 3'),
    ...unnamed("SET application_name = 'PostgreSQL JDBC Driver'"),
    ...unnamed('SET SESSION CHARACTERISTICS AS TRANSACTION ISOLATION LEVEL READ COMMITTED'),
    ...unnamed(SETTINGS),
  ],
  "asyncpg's pool": [
    ...unnamed("SELECT set_config('app.tenant', $1, false)", ['a']),
    ...simple(SETTINGS, 'SELECT pg_advisory_unlock_all();\nCLOSE ALL;\nUNLISTEN *;\nRESET ALL;', SETTINGS),
  ],
  'a client with invalid settings': simple(
    "SET timezone = 'nowhere'",
    'SET nothing = 1',
    'SET ROLE postgres',
    "SET log_statement = 'none'",
    "SET search_path = a; SET work_mem = 'much'",
    SETTINGS,
  ),
  'a pool that resets its connections': [
    ...prepare('s', READ),
    ...simple('RESET ALL', 'DISCARD ALL'),
    ...prepare('s', READ),
    ...unnamed('DISCARD ALL'),
    ...simple(SETTINGS),
  ],
};

/** Sessions that may use the primary, in which a statement that the router could answer must fail or have an effect. */
export const RELATED_SESSIONS: Readonly<Record<string, DriverSession>> = {
  'DEALLOCATE of an unknown or dropped name': [
    ...pdo(READ, ['1']),
    ...simple('DEALLOCATE pdo_stmt_00000001', 'DEALLOCATE nothing'),
    ...execute('pdo_stmt_00000001', ['1']),
  ],
  'several commands in one text': [
    ...prepare('s', READ),
    ...simple(
      'RESET ALL; DISCARD ALL',
      'SELECT pg_advisory_unlock_all() AS done; RESET ALL',
      'CLOSE ALL; SELECT pg_advisory_unlock_all() WHERE false',
    ),
    ...unnamed('CLOSE ALL; RESET ALL'),
    ...simple('UNLISTEN *; DEALLOCATE ALL; select pg_advisory_unlock_all(); CLOSE ALL'),
    ...execute('s', ['1']),
  ],
  'DEALLOCATE after a failed Parse': [...pdo('TABLE missing'), ...unnamed('DEALLOCATE pdo_stmt_00000001')],
  'DEALLOCATE in a failed transaction': [
    ...prepare('s', READ),
    ...simple('BEGIN', 'SELECT 1 / 0', 'DEALLOCATE s', 'DEALLOCATE ALL', '', 'ROLLBACK'),
    ...execute('s', ['1']),
  ],
  'DISCARD ALL in a transaction': [
    ...prepare('s', READ),
    ...simple('BEGIN', 'DISCARD ALL', 'ROLLBACK'),
    ...execute('s', ['1']),
  ],
  'SET TRANSACTION after DEALLOCATE': simple(
    'BEGIN',
    'DEALLOCATE ALL',
    'SET TRANSACTION ISOLATION LEVEL REPEATABLE READ',
    'ROLLBACK',
  ),
  'SET TRANSACTION after SET LOCAL and DEALLOCATE': simple(
    'BEGIN READ ONLY',
    "SET LOCAL work_mem = '5MB'",
    'DEALLOCATE ALL',
    'SET TRANSACTION ISOLATION LEVEL REPEATABLE READ',
    'ROLLBACK',
  ),
  'the unnamed portal after DEALLOCATE': [
    ...simple('BEGIN'),
    [encodeParse('', 'VALUES (1), (2)'), encodeBind('', ''), encodeExecute('', 1), SYNC],
    ...simple('DEALLOCATE ALL'),
    [encodeExecute(), SYNC],
    ...simple('ROLLBACK'),
  ],
  'DEALLOCATE ALL after PREPARE': simple('PREPARE q AS SELECT 1', 'DEALLOCATE ALL', 'EXECUTE q'),
  'a Bind with a surplus parameter': unnamed('RESET ALL', ['1']),
  'lastval() after DISCARD ALL': simple("SELECT nextval('driven_numbers') > 0", 'DISCARD ALL', 'SELECT lastval() > 0'),
  'a setting under which a replica runs no query': simple(
    "SELECT set_config('default_transaction_isolation', 'serializable', false)",
    "SELECT current_setting('transaction_isolation')",
  ),
  'reads beside a temporary table': simple(
    'CREATE TEMP TABLE driven AS SELECT 1 AS i',
    'SELECT count(*) FROM driven',
    'SELECT count_driven()',
    'SELECT * FROM driven_count',
    "SELECT to_regclass('pg_temp.driven') IS NULL",
    "SELECT 'driven'::regclass = 'public.driven'::regclass",
  ),
  'a custom setting beside a temporary table': simple(
    'CREATE TEMP TABLE own ()',
    'SELECT random() < 1',
    "SET app.beside = 'a'",
    "SELECT current_setting('app.beside'), random() < 1",
  ),
  'settings after RESET ALL and DISCARD ALL': simple(
    "SET TIME ZONE 'Asia/Tokyo'",
    "SET app.tenant = 'a'",
    'SET ROLE reader',
    'RESET ALL',
    SETTINGS,
    "SET application_name = 'changed'",
    'DISCARD ALL',
    SETTINGS,
  ),
};
