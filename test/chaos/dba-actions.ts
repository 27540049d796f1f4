// Everyday and careless DBA actions that a cluster must survive without a failover (G11).

import {
  chmodSync,
  chownSync,
  existsSync,
  mkdirSync,
  readdirSync,
  rmSync,
  statSync,
  truncateSync,
  writeFileSync,
} from 'node:fs';
import { join } from 'node:path';
import type pg from 'pg';
import type { StatusDocument } from '../../packages/server/src/api/types.ts';
import { type TestCluster } from '../support/cluster.ts';

/**
 * The resources that an action can use: the cluster, and connections as the DBA's own superuser to the DBA's own
 * database.
 */
export interface ActionContext {
  readonly cluster: TestCluster;
  readonly status: StatusDocument;
  /** Runs statements in order on one connection, ignoring PostgreSQL's errors. */
  readonly sql: (...statements: string[]) => Promise<void>;
  readonly query: (statement: string) => Promise<pg.QueryResult>;
  /** Returns a seeded random number between 0 and 1. */
  readonly random: () => number;
}

export interface DbaAction {
  readonly name: string;
  readonly perform: (context: ActionContext) => Promise<void>;
  /** Alarms that the action may legitimately cause. */
  readonly alarms?: readonly string[];
}

/**
 * Settings that a DBA might try, including some that failover depends on. None would make a single server reject its
 * clients.
 */
const SETTINGS: readonly (readonly [string, string])[] = [
  ['synchronous_standby_names', ''],
  ['synchronous_standby_names', '*'],
  ['synchronous_commit', 'off'],
  ['primary_conninfo', 'host=nowhere'],
  ['wal_keep_size', '0'],
  ['max_slot_wal_keep_size', '1MB'],
  ['wal_receiver_timeout', '10min'],
  ['hot_standby_feedback', 'off'],
  ['max_connections', '230'],
  ['max_worker_processes', '16'],
  ['max_prepared_transactions', '10'],
  ['max_locks_per_transaction', '100'],
  ['max_wal_senders', '3'],
  ['listen_addresses', 'localhost'],
  ['port', '1'],
  ['log_statement', 'all'],
  ['log_min_messages', 'panic'],
  ['lc_messages', 'C'],
  ['password_encryption', 'md5'],
  ['restart_after_crash', 'on'],
  ['wal_log_hints', 'off'],
  ['full_page_writes', 'off'],
  ['event_triggers', 'off'],
  ['authentication_timeout', '1s'],
];

const pause = (ms: number): Promise<void> => new Promise(resolve => setTimeout(resolve, ms));

/** The actions run one at a time, each after the cluster has settled. */
export const DBA_ACTIONS: readonly DbaAction[] = [
  { name: 'password of postgres', perform: ({ sql, random }) => sql(`ALTER ROLE postgres PASSWORD 'p${random()}'`) },
  {
    name: 'passwords of all roles',
    perform: ({ sql }) =>
      sql(
        `DO $$ DECLARE r name; BEGIN FOR r IN SELECT rolname FROM pg_authid WHERE rolcanlogin AND rolname NOT IN ('dba', 'worker') LOOP EXECUTE format('ALTER ROLE %I PASSWORD %L', r, 'rotated'); END LOOP; END $$`,
      ),
  },
  {
    name: 'superusers hardened',
    perform: ({ sql }) =>
      sql(
        `DO $$ DECLARE r name; BEGIN FOR r IN SELECT rolname FROM pg_authid WHERE rolsuper AND oid <> 10 AND rolname <> 'dba' LOOP EXECUTE format('ALTER ROLE %I NOSUPERUSER', r); END LOOP; END $$`,
      ),
  },
  {
    name: 'no login for postgres',
    perform: ({ sql }) => sql('ALTER ROLE postgres NOLOGIN', 'ALTER ROLE postgres SET role = worker'),
  },
  {
    name: 'login for postgres',
    perform: ({ sql }) => sql('ALTER ROLE postgres LOGIN', 'ALTER ROLE postgres RESET ALL'),
  },
  {
    name: 'connection limits',
    perform: ({ sql }) =>
      sql(
        `DO $$ DECLARE r name; BEGIN FOR r IN SELECT rolname FROM pg_authid WHERE rolcanlogin AND rolname NOT IN ('dba', 'worker') LOOP EXECUTE format('ALTER ROLE %I CONNECTION LIMIT 0', r); END LOOP; END $$`,
      ),
  },
  { name: 'database postgres dropped', perform: ({ sql }) => sql('DROP DATABASE IF EXISTS postgres WITH (FORCE)') },
  { name: 'database postgres made', perform: ({ sql }) => sql('CREATE DATABASE postgres') },
  {
    name: 'unknown databases dropped',
    perform: ({ sql, query }) =>
      query(
        "SELECT quote_ident(datname) AS name FROM pg_database WHERE datname NOT IN ('shop', 'work') AND NOT datistemplate",
      ).then(({ rows }) => sql(...rows.map(({ name }) => `DROP DATABASE ${name} WITH (FORCE)`))),
  },
  {
    name: 'REVOKE',
    perform: ({ sql }) => sql('REVOKE ALL ON DATABASE understudy_agent FROM understudy_router, understudy_replication'),
  },
  {
    name: 'isolation for all',
    perform: ({ sql }) =>
      sql("ALTER DATABASE shop SET default_transaction_isolation = 'serializable'", 'ALTER ROLE ALL SET work_mem = 64'),
  },
  {
    name: 'ALTER SYSTEM',
    perform: async ({ sql, random }) => {
      const [name, value] = SETTINGS[Math.floor(random() * SETTINGS.length)]!;
      await sql(`ALTER SYSTEM SET ${name} = '${value}'`, 'SELECT pg_reload_conf()');
    },
    alarms: ['settings-overridden'],
  },
  { name: 'ALTER SYSTEM RESET ALL', perform: ({ sql }) => sql('ALTER SYSTEM RESET ALL', 'SELECT pg_reload_conf()') },
  {
    name: 'tablespace',
    perform: async ({ cluster, sql, random }) => {
      const name = `s${Math.floor(random() * 1e9)}`;
      const directory = join(cluster.parent, name);
      const { uid, gid } = statSync(join(cluster.data, 'members', 'n1', 'data'));
      mkdirSync(directory);
      chownSync(directory, uid, gid);
      await sql(
        `CREATE TABLESPACE ${name} LOCATION '${directory}'`,
        `CREATE TABLE t_${name} TABLESPACE ${name} AS SELECT generate_series(1, 10000)`,
      );
    },
    // On a busy machine, a replica may write to the tablespace before it is relocated, and is then cloned again.
    alarms: ['tablespace-shared'],
  },
  {
    name: 'VACUUM FULL of catalogues',
    perform: ({ sql }) => sql('VACUUM FULL pg_authid', 'VACUUM FULL pg_class', 'VACUUM FULL pg_database'),
  },
  { name: 'REINDEX', perform: ({ sql }) => sql('REINDEX DATABASE shop', 'REINDEX SYSTEM shop') },
  {
    name: 'lock on a catalogue',
    perform: ({ sql }) =>
      sql('BEGIN', 'LOCK TABLE pg_catalog.pg_authid IN ACCESS EXCLUSIVE MODE', 'SELECT pg_sleep(6)', 'COMMIT'),
  },
  {
    name: 'large transaction',
    perform: ({ sql }) =>
      sql('CREATE TABLE IF NOT EXISTS large (i int)', 'INSERT INTO large SELECT generate_series(1, 500000)'),
  },
  {
    name: 'transaction left open',
    perform: ({ sql }) => sql('BEGIN', 'CREATE TABLE never (i int)', 'SELECT pg_sleep(5)', 'ROLLBACK'),
  },
  {
    name: 'prepared transaction',
    perform: ({ sql, random }) =>
      sql('BEGIN', 'CREATE TABLE IF NOT EXISTS p (i int)', `PREPARE TRANSACTION 'p${random()}'`),
  },
  {
    name: 'everything terminated',
    perform: ({ sql }) =>
      sql(
        "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE pid <> pg_backend_pid() AND usename IS DISTINCT FROM 'worker'",
      ),
  },
  {
    name: 'log files deleted',
    perform: async ({ cluster, status }) => {
      for (const { id } of status.members) truncateSync(join(cluster.data, 'members', id, 'postgres.log'));
      for (const name of readdirSync(join(cluster.data, 'log')))
        rmSync(join(cluster.data, 'log', name), { force: true });
    },
  },
  {
    name: 'pg_hba.conf rewritten',
    perform: async ({ cluster, status, sql }) => {
      const rules = 'local all all scram-sha-256\nhost all dba,worker,postgres all scram-sha-256\n';
      for (const { id } of status.members)
        writeFileSync(join(cluster.data, 'members', id, 'data', 'pg_hba.conf'), rules);
      await sql('SELECT pg_reload_conf()');
    },
  },
  {
    name: 'data of a replica unreadable for a while',
    perform: async ({ cluster, status }) => {
      const replica = status.members.find(({ role }) => role === 'replica')!;
      const path = join(cluster.data, 'members', replica.id, 'data', 'base');
      chmodSync(path, 0);
      await pause(3000);
      // The replica may already be in the middle of a new clone.
      if (existsSync(path)) chmodSync(path, 0o700);
    },
    alarms: ['repair-failed', 'replica-damaged', 'login-refused'],
  },
];
