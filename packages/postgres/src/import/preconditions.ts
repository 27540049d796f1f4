// Finds everything on the external server (the "source") that would make an import fail, before the import begins.

import { PostgresError } from '@understudy/core/cluster';
import { blockingResult, type CheckResult, formatNameList } from '@understudy/core/import';
import { ADMIN_APPLICATION_NAME, type Endpoint, withConnection } from '../client/connection.ts';
import { UNTRUSTED_CALLS_SQL } from '../client/user-code.ts';
import { IS_DUMPED_SQL } from './copy-relations.ts';
import { queryColumn, runStatements, USER_DATABASES_SQL, USER_TABLES_SQL } from './logical/catalog.ts';
import { FIRST_MAJOR_THAT_APPLIES_AS_TABLE_OWNER } from './logical/subscription.ts';
import { SUPERUSER_CALLS_SQL } from './superuser-calls.ts';

const LOGIN_TIMEOUT_MS = 10_000;

/** pg_dump also locks partitioned tables, which needs SELECT. Each extension's tables are listed in its extconfig. */
const DUMPED_RELATIONS_SQL = `pg_class c LEFT JOIN LATERAL (SELECT '' AS filter FROM pg_extension WHERE c.oid = ANY (extconfig)) e ON true
  WHERE c.oid >= 16384 AND relkind IN ('r', 'p', 'S') AND ${IS_DUMPED_SQL}`;

interface DatabaseCheck {
  /** Selects the names of the objects that are in the way. */
  readonly sql: string;
  readonly problem: string;
  readonly advice: string;
}

/** pg_dump attaches such a partition like any other. */
export const PENDING_DETACH_CHECK: DatabaseCheck = {
  sql: `SELECT inhrelid::regclass || ' of ' || inhparent::regclass FROM pg_inherits i WHERE to_jsonb(i) @> '{"inhdetachpending": true}'`,
  problem: 'Detached rows would be back, because DETACH PARTITION CONCURRENTLY has not finished for',
  advice: 'Let it finish, or run ALTER TABLE … DETACH PARTITION … FINALIZE.',
};

const READ_CHECKS: readonly DatabaseCheck[] = [
  PENDING_DETACH_CHECK,
  {
    sql: `SELECT c.oid::regclass FROM ${DUMPED_RELATIONS_SQL}
      AND NOT (has_table_privilege(c.oid, 'SELECT') AND has_schema_privilege(relnamespace, 'USAGE')) ORDER BY c.oid`,
    problem: 'The role may not read',
    advice: 'Grant it pg_read_all_data, or the roles that own them.',
  },
  {
    sql: `SELECT c.oid::regclass FROM ${DUMPED_RELATIONS_SQL} AND relkind = 'r' AND row_security_active(c.oid) ORDER BY c.oid`,
    problem: 'Row-level security would hide rows from the role in',
    advice: 'Copy with a role that has BYPASSRLS.',
  },
  {
    sql: `SELECT DISTINCT lomowner::regrole FROM pg_largeobject_metadata
      WHERE current_setting('is_superuser') = 'off' AND current_setting('lo_compat_privileges') = 'off' AND NOT EXISTS (
        SELECT FROM aclexplode(nullif(coalesce(lomacl, acldefault('L', lomowner)), '{}'))
        WHERE privilege_type = 'SELECT' AND CASE grantee WHEN 0 THEN true ELSE pg_has_role(grantee, 'USAGE') END)`,
    problem: 'The role may not read large objects of',
    advice: 'Grant it those roles.',
  },
];

const WRAPPER_OWNER_CHECK: DatabaseCheck = {
  sql: `SELECT fdwname FROM pg_foreign_data_wrapper w JOIN pg_roles r ON r.oid = fdwowner WHERE NOT rolsuper
    AND NOT EXISTS (SELECT FROM pg_depend WHERE classid = w.tableoid AND objid = w.oid AND deptype = 'e')`,
  problem: 'PostgreSQL lets only a superuser own the foreign-data wrapper',
  advice: 'Give it to a superuser, or drop it and create it again in the copy.',
};

const FOLLOW_CHECKS: readonly DatabaseCheck[] = [
  {
    sql: `SELECT name FROM (${USER_TABLES_SQL}) t JOIN pg_class USING (oid) WHERE followed AND NOT pg_has_role(relowner, 'USAGE')`,
    problem: 'The role cannot publish tables that it does not own:',
    advice: 'Grant it the roles that own them.',
  },
  {
    sql: `SELECT 'a publication' WHERE NOT has_database_privilege(current_database(), 'CREATE')
      AND EXISTS (SELECT FROM (${USER_TABLES_SQL}) t WHERE followed)`,
    problem: 'The role may not create',
    advice: 'Grant it CREATE on the database.',
  },
];

const UNTRUSTED_CALLS_CHECK: DatabaseCheck = {
  sql: `SELECT DISTINCT function FROM (${UNTRUSTED_CALLS_SQL}) calls WHERE EXISTS (SELECT FROM (${USER_TABLES_SQL}) t WHERE followed)`,
  problem: 'A table or domain calls a function that the PostgreSQL here would run as a superuser while it follows:',
  advice: `Copy into PostgreSQL ${FIRST_MAJOR_THAT_APPLIES_AS_TABLE_OWNER} or later, or without --follow.`,
};

const SUPERUSER_CALLS_CHECK: DatabaseCheck = {
  sql: SUPERUSER_CALLS_SQL,
  problem: 'The restore would run these functions as the superuser, so an ordinary role could become one:',
  advice:
    'Change those definitions, or add --trust-owners (`restore.trustOwners`) if you trust the owners of the functions.',
};

interface LogicalCopyOptions {
  readonly followsSource: boolean;
  readonly targetMajor: number;
  /** True if the restore may run the functions of ordinary roles as the superuser. */
  readonly trustsOwners?: boolean | undefined;
}

/** Returns the obstacles to a physical copy, each with its advice. Throws the errors of withConnection. */
export function findPhysicalCopyObstacles(source: Endpoint, followsSource: boolean): Promise<readonly CheckResult[]> {
  // One WAL sender each holds a slot, sends the files and sends the WAL.
  return checkFreeSlotsAndSenders(source, followsSource ? { slots: 2, senders: 4 } : { slots: 1, senders: 3 });
}

/** Returns the obstacles to a logical copy, each with its advice. Throws the errors of withConnection. */
export async function findLogicalCopyObstacles(
  source: Endpoint,
  { followsSource, targetMajor, trustsOwners }: LogicalCopyOptions,
): Promise<readonly CheckResult[]> {
  const checks = [
    ...READ_CHECKS,
    WRAPPER_OWNER_CHECK,
    ...(trustsOwners ? [] : [SUPERUSER_CALLS_CHECK]),
    ...(followsSource ? FOLLOW_CHECKS : []),
    ...(followsSource && targetMajor < FIRST_MAJOR_THAT_APPLIES_AS_TABLE_OWNER ? [UNTRUSTED_CALLS_CHECK] : []),
  ];
  const databases = await queryColumn(source, USER_DATABASES_SQL);
  const obstacles = followsSource ? [...(await checkLogicalReplication(source, databases.length))] : [];
  const reachable: string[] = [];
  for (const database of databases) {
    const refusal = await findLoginRefusal({ ...source, database, protocol: 'sql' });
    if (refusal === null) reachable.push(database);
    else
      obstacles.push(
        blockingResult(
          `The role cannot connect to the database ${database} (${refusal}).`,
          'Allow that with GRANT CONNECT and in pg_hba.conf, or drop the database.',
        ),
      );
  }
  return [...obstacles, ...(await checkDatabases(source, reachable, { checks }))];
}

/** Returns an obstacle for each failed check, by default of unreadable data. Throws the errors of withConnection. */
export async function checkDatabases(
  source: Endpoint,
  databases: readonly string[],
  { checks = READ_CHECKS, signal }: { readonly checks?: readonly DatabaseCheck[]; readonly signal?: AbortSignal },
): Promise<readonly CheckResult[]> {
  const obstacles: CheckResult[] = [];
  for (const { sql, problem, advice } of checks) {
    let names: readonly string[] = [];
    for (const database of databases) {
      // Compiling a large catalog query takes longer than running it.
      const rows = await runStatements({ ...source, database }, ['SET jit = off', sql], signal);
      names = names.concat(rows.map(row => `${Object.values(row)[0]} (database ${database})`));
    }
    if (names.length > 0) obstacles.push(blockingResult(`${problem} ${formatNameList(names)}.`, advice));
  }
  return obstacles;
}

async function checkLogicalReplication(source: Endpoint, databases: number): Promise<readonly CheckResult[]> {
  const [row] = await runStatements(source, [
    "SELECT current_setting('wal_level') AS level, pg_is_in_recovery() AS replica",
  ]);
  // The initial sync of a table needs a slot and a WAL sender of its own.
  const obstacles = [...(await checkFreeSlotsAndSenders(source, { slots: databases + 1, senders: databases + 1 }))];
  if (row?.['replica'] === 't') obstacles.push(blockingResult('It is a replica.', 'Name its primary.'));
  if (row?.['level'] !== 'logical')
    obstacles.push(
      blockingResult(
        `Its wal_level is ${row?.['level']}.`,
        "Set wal_level = logical, or turn on the hosting service's option for logical replication, and restart it.",
      ),
    );
  // Hosting services give this right through a role of their own, so only an attempt shows it. By default, a
  // connection is one for logical replication.
  const refusal = await findLoginRefusal(source);
  if (refusal !== null)
    obstacles.push(
      blockingResult(
        `The role cannot open a replication connection (${refusal}).`,
        "Give it REPLICATION, or the hosting service's role for replication.",
      ),
    );
  return obstacles;
}

async function checkFreeSlotsAndSenders(
  source: Endpoint,
  needed: Readonly<Record<'slots' | 'senders', number>>,
): Promise<readonly CheckResult[]> {
  // The next attempt drops the inactive slot of a killed import, and the connections of earlier checks are closing.
  const [free] = await runStatements(source, [
    `SELECT current_setting('max_replication_slots')::int - (SELECT count(*) FROM pg_replication_slots WHERE active OR slot_name !~ '^understudy_copy_') AS slots,
      current_setting('max_wal_senders')::int - (SELECT count(*) FROM pg_stat_replication WHERE application_name <> '${ADMIN_APPLICATION_NAME}') AS senders`,
  ]);
  const check = (kind: keyof typeof needed, noun: string, setting: string): readonly CheckResult[] =>
    Number(free?.[kind]) >= needed[kind]
      ? []
      : [
          blockingResult(
            `It has ${free?.[kind]} free ${noun}, and the copy needs ${needed[kind]}.`,
            `Raise ${setting} and restart it, or remove those that are not used.`,
          ),
        ];
  return [
    ...check('slots', 'replication slots', 'max_replication_slots'),
    ...check('senders', 'WAL senders', 'max_wal_senders'),
  ];
}

/** Returns the server's message if it refuses the login, or else null. Throws if the server does not answer. */
export async function findLoginRefusal(endpoint: Endpoint): Promise<string | null> {
  try {
    return await withConnection(endpoint, { timeoutMs: LOGIN_TIMEOUT_MS }, async () => null);
  } catch (error) {
    if (error instanceof PostgresError && ['authentication-failed', 'query-failed'].includes(error.code))
      return error.message;
    throw error;
  }
}
