// The usual ways to separate tenants, and the requests that an application sends under each.

import pg from 'pg';
import type { BenchCluster } from '../lib/cluster.ts';

const PASSWORD = 'tenant';

export interface Design {
  readonly name: 'databases' | 'roles' | 'schemas' | 'rows';
  readonly tenants: number;
  readonly login: (tenant: number) => { readonly user: string; readonly database: string };
  /** The statements that select the tenant in a transaction. Without any, requests run in autocommit mode. */
  readonly setup: (tenant: number) => readonly string[];
  /** Runs once in each database. */
  readonly sharedSql: string;
  /** Runs in the tenant's database. */
  readonly tenantSql: (tenant: number) => string;
}

const createTable = (name: string): string =>
  `CREATE TABLE ${name} (tenant int, visits int DEFAULT 0); GRANT ALL ON ${name} TO PUBLIC`;
const createSharedTable = (policy: string): string =>
  `${createTable('account')}; CREATE INDEX ON account (tenant); ALTER TABLE account ENABLE ROW LEVEL SECURITY;
   CREATE POLICY own ON account USING (tenant = ${policy}::int)`;
const insert = (table: string, tenant: number): string => `INSERT INTO ${table} VALUES (${tenant})`;

/** `scale` multiplies the numbers of tenants. */
export function listDesigns(scale: number): readonly Design[] {
  const scaled = (count: number): number => Math.ceil(count * scale);
  return [
    {
      name: 'databases',
      tenants: scaled(300),
      login: tenant => ({ user: 'app', database: `t${tenant}` }),
      setup: () => [],
      sharedSql: '',
      tenantSql: tenant => `${createTable('account')}; ${insert('account', tenant)}`,
    },
    {
      name: 'roles',
      tenants: scaled(500),
      login: tenant => ({ user: `t${tenant}`, database: 'by_role' }),
      setup: () => [],
      sharedSql: createSharedTable('substr(current_user, 2)'),
      tenantSql: tenant => insert('account', tenant),
    },
    {
      name: 'schemas',
      tenants: scaled(1_000),
      login: () => ({ user: 'app', database: 'by_schema' }),
      setup: tenant => [`SET LOCAL search_path = t${tenant}`],
      sharedSql: '',
      tenantSql: tenant =>
        `CREATE SCHEMA t${tenant} AUTHORIZATION app; ${createTable(`t${tenant}.account`)}; ${insert(`t${tenant}.account`, tenant)}`,
    },
    {
      name: 'rows',
      tenants: scaled(1_000),
      login: () => ({ user: 'app', database: 'by_row' }),
      setup: tenant => [`SET LOCAL app.tenant_id = '${tenant}'`, `SET LOCAL app.user_id = '${tenant * 7}'`],
      sharedSql: createSharedTable("current_setting('app.tenant_id')"),
      tenantSql: tenant => insert('account', tenant),
    },
  ];
}

export const range = (length: number): number[] => Array.from({ length }, (_, index) => index);

/** Creates the roles and databases that the cluster lacks. Returns the SCRAM verifier of each role. */
export function createTenants(cluster: BenchCluster, designs: readonly Design[]): Promise<Record<string, string>> {
  return cluster.withClient(cluster.primary, async admin => {
    const exists = async (sql: string, name: string): Promise<boolean> =>
      (await admin.query(sql, [name])).rowCount === 1;
    // Otherwise the clients would spend most of the time hashing their password.
    await admin.query('SET scram_iterations = 16; SET synchronous_commit = off');
    for (const { tenants, login, sharedSql, tenantSql } of designs) {
      const logins = range(tenants).map(login);
      for (const user of new Set(logins.map(each => each.user)))
        if (!(await exists('SELECT FROM pg_roles WHERE rolname = $1', user)))
          await admin.query(`CREATE ROLE ${user} LOGIN PASSWORD '${PASSWORD}'`);
      for (const database of new Set(logins.map(each => each.database))) {
        if (await exists('SELECT FROM pg_database WHERE datname = $1', database)) continue;
        await admin.query(`CREATE DATABASE ${database}`);
        const own = range(tenants).filter(tenant => login(tenant).database === database);
        await cluster.query({ ...cluster.primary, database }, [sharedSql, ...own.map(tenantSql)].join(';'));
      }
    }
    await cluster.waitForReplicas();
    const { rows } = await admin.query("SELECT rolname, rolpassword FROM pg_authid WHERE rolname ~ '^(app|t[0-9]+)$'");
    return Object.fromEntries(rows.map(row => [row.rolname, row.rolpassword]));
  });
}

export const CLIENT_KINDS = ['long-lived', 'per request'] as const;

/** An application of one design. With `long-lived` clients, it keeps every connection for the next request. */
export class Application {
  readonly design: Design;
  readonly #port: number;
  readonly #keepsClients: boolean;
  readonly #idleClients = new Map<string, pg.Client[]>();

  constructor(design: Design, clients: (typeof CLIENT_KINDS)[number], port: number) {
    this.design = design;
    this.#port = port;
    this.#keepsClients = clients === 'long-lived';
  }

  /** Rejects on any error, and unless each statement returns exactly the tenant's own row. */
  async request(tenant: number, writes: boolean): Promise<void> {
    const login = this.design.login(tenant);
    const key = `${login.user} ${login.database}`;
    const idle = this.#idleClients.get(key) ?? [];
    this.#idleClients.set(key, idle);
    const client = idle.pop() ?? (await this.#connect(login));
    const expectOwnRow = async (sql: string): Promise<void> => {
      const { rows } = await client.query(sql, [0]);
      if (rows.length !== 1 || rows[0].tenant !== tenant)
        throw new Error(`tenant ${tenant} of ${this.design.name} got ${JSON.stringify(rows)}`);
    };
    const setup = this.design.setup(tenant);
    if (setup.length > 0) for (const sql of ['BEGIN', ...setup]) await client.query(sql);
    await expectOwnRow('SELECT tenant FROM account WHERE visits >= $1');
    if (writes) await expectOwnRow('UPDATE account SET visits = visits + 1 WHERE visits >= $1 RETURNING tenant');
    if (setup.length > 0) await client.query('COMMIT');
    if (this.#keepsClients) idle.push(client);
    else await client.end();
  }

  async end(): Promise<void> {
    await Promise.all([...this.#idleClients.values()].flat().map(client => client.end()));
  }

  async #connect(login: pg.ClientConfig): Promise<pg.Client> {
    const client = new pg.Client({ host: '127.0.0.1', port: this.#port, password: PASSWORD, ...login });
    // A lost connection fails the next query.
    client.on('error', () => undefined);
    await client.connect();
    return client;
  }
}
