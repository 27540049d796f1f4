// Starts and controls the two sides of the differential test: a plain PostgreSQL server and a real cluster.

import { chmodSync, existsSync, mkdirSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { choosePostgresOsAccount, listServerProcesses } from '@understudy/os';
import { DEFAULT_SETTINGS, type ServerSpec } from '@understudy/postgres/config';
import { initializeDataDirectory } from '@understudy/postgres/datadir';
import { memberPaths } from '@understudy/postgres/formats';
import { prepareEmbeddedInstallation } from '@understudy/postgres/install';
import { PostgresServer } from '@understudy/postgres/instance';
import pg from 'pg';
import { stringify } from 'yaml';
import type { StatusDocument } from '../../packages/server/src/api/types.ts';
import { ServiceCluster } from '../chaos/service-cluster.ts';
import { UNDERSTUDY_BIN } from '../support/cluster.ts';
import { freePort } from '../support/free-port.ts';
import { signalAll } from '../support/freeze.ts';
import { buildTenantSql, TABLES_PER_TENANT } from '../support/large-catalog.ts';
import { expectSuccess, type ProcessResult, run } from '../support/program.ts';
import { until } from '../support/wait.ts';
import { LimitedRouter } from './limited-router.ts';
import { type RouterLimits } from './scenario.ts';
import { stopInSystemCall } from './stop-process.ts';
import type { TwinEndpoint } from './wire-client.ts';

const PASSWORD = 'twin';

/** The login roles. The first owns the objects of the setup and so bypasses row security; the others do not. */
export const ROLES = ['twin_owner', 'twin_app', 'twin_ann'] as const;
/** No scenario uses this role. */
export const BYSTANDER_ROLE = 'twin_bystander';

/** Settings for both sides. Autovacuum is off so that results do not depend on background activity. */
const POSTGRES = {
  shared_buffers: '64MB',
  max_connections: 200,
  max_prepared_transactions: 20,
  autovacuum: 'off',
};

const MAKE_ROLES = [
  'set scram_iterations = 1',
  ...[...ROLES, BYSTANDER_ROLE].map(role => `create role ${role} login password '${PASSWORD}'`),
  'grant twin_app, twin_ann to twin_owner',
  'grant twin_ann to twin_app',
];

const END_CONNECTIONS = `select pg_terminate_backend(pid) from pg_stat_activity where datname = $1 and usename = any ($2) and ($3::text is null or state = $3)`;

interface Ports {
  readonly plain: number;
  readonly router: number;
  readonly http: number;
  readonly members: number;
}

/**
 * A plain server, and a real cluster with the compiled router. Both can be left running and reused by the next run with
 * the same `directory`.
 */
export class TwinServers {
  readonly #directory: string;
  #ports: Ports;
  /** Replaces `understudy up` if there are several proxies. */
  #services: ServiceCluster | null = null;
  #plain: PostgresServer | null = null;
  #password = '';
  /** The current test database. It is replaced periodically, because objects would otherwise accumulate. */
  #database = '';
  /** The database that each test database is a copy of. */
  #template = 'template1';
  #pausedPids: number[] = [];
  /** The process IDs of the replicas' startup processes, which replay WAL. */
  #startupPids: number[] = [];
  #primaryPort = 0;
  readonly #memberPorts: number[] = [];
  /** A direct connection to each server of the cluster, the primary's first. */
  #adminClients: pg.Client[] = [];
  #plainAdmin: pg.Client | null = null;
  #limitedRouter: LimitedRouter | null = null;
  #catalogLocker: pg.Client | null = null;

  private constructor(directory: string, ports: Ports) {
    this.#directory = directory;
    this.#ports = ports;
  }

  /** @param tables The minimum number of tables that each test database starts with. */
  static async start(directory: string, tables = 0, proxies = 1): Promise<TwinServers> {
    mkdirSync(directory, { recursive: true });
    // The account that runs PostgreSQL needs to traverse this directory.
    chmodSync(directory, 0o755);
    const servers = new TwinServers(directory, await loadPorts(directory));
    try {
      await Promise.all([servers.#startPlain(), servers.#startCluster(proxies)]);
      await servers.#connectAdminClients();
      if (tables > 0) await servers.#createTemplate(tables);
      await servers.recreateDatabase();
    } catch (error) {
      await servers.stop();
      throw error;
    }
    return servers;
  }

  get plain(): TwinEndpoint {
    return { port: this.#ports.plain, database: this.#database, passwordOf: () => PASSWORD };
  }

  get router(): TwinEndpoint {
    return this.#clusterEndpoint(this.#ports.router);
  }

  /** Each of several proxies, bypassing their load balancer. */
  get proxies(): readonly TwinEndpoint[] {
    return this.#services?.proxyPorts.map(port => this.#clusterEndpoint(port)) ?? [];
  }

  /** The primary itself, bypassing the router. */
  get primary(): TwinEndpoint {
    return this.#clusterEndpoint(this.#primaryPort);
  }

  /** Returns a second router for the same cluster, whose limits {@link setLimits} changes. */
  async getLimitedRouter(): Promise<TwinEndpoint> {
    if (this.#limitedRouter === null) {
      const { router } = JSON.parse(readFileSync(join(this.#directory, 'data', 'secrets.json'), 'utf8'));
      const replicaPorts = this.#memberPorts.filter(port => port !== this.#primaryPort);
      this.#limitedRouter = new LimitedRouter(this.#primaryPort, replicaPorts, router);
      await this.#limitedRouter.start();
    }
    return this.#clusterEndpoint(this.#limitedRouter.port);
  }

  async setLimits(limits: RouterLimits): Promise<void> {
    await this.#limitedRouter?.setLimits(limits);
  }

  /** Keeps the routers from reading the catalog, with a lock on a part of it that no scenario uses meanwhile. */
  async lockCatalog(): Promise<void> {
    if (this.#catalogLocker !== null) return;
    this.#catalogLocker = await connect(this.#primaryPort, this.#password, this.#database);
    await this.#catalogLocker.query('set lock_timeout = 0; begin read write; lock pg_enum');
  }

  async unlockCatalog(): Promise<void> {
    await this.#catalogLocker?.query('commit');
    await this.#catalogLocker?.end();
    this.#catalogLocker = null;
  }

  /** Lists the backends that the cluster has for the test's roles. */
  async listBackends(): Promise<{ readonly user: string; readonly isPrimary: boolean }[]> {
    const sql =
      'select usename as user, not pg_is_in_recovery() as "isPrimary" from pg_stat_activity where datname = $1 and usename = any ($2)';
    const results = await Promise.all(
      this.#adminClients.map(each => each.query(sql, [this.#database, [...ROLES, 'postgres']])),
    );
    return results.flatMap(({ rows }) => rows);
  }

  /** Pauses replay. The replicas still receive and acknowledge WAL. */
  async pauseReplay(): Promise<void> {
    if (this.#pausedPids.length > 0) return;
    this.#pausedPids = this.#startupPids;
    await Promise.all(this.#pausedPids.map(stopInSystemCall));
  }

  resumeReplay(): void {
    signalAll(this.#pausedPids, 'SIGCONT');
    this.#pausedPids = [];
  }

  /** Terminates the router's backend connections, so that a run sees only state that it created itself. */
  async endServerConnections(state: 'idle' | null = null): Promise<void> {
    const parameters = [this.#database, [...ROLES, BYSTANDER_ROLE, 'postgres'], state];
    const end = async (operator: pg.Client): Promise<void> => {
      // Poll in a tight loop, because the wait built into pg_terminate_backend() checks only every 100 ms.
      while ((await operator.query(END_CONNECTIONS, parameters)).rowCount! > 0);
    };
    await Promise.all(this.#adminClients.map(end));
  }

  /** Sets a default of the `database` or the `cluster` on both sides. A null value removes it. */
  async setDefault(level: string, name: string, value: string | null): Promise<void> {
    const change = value === null ? `reset ${name}` : `set ${name} = '${value}'`;
    const admins = [this.#plainAdmin!, ...this.#adminClients];
    if (level === 'database') {
      for (const admin of admins.slice(0, 2)) await admin.query(`alter database ${this.#database} ${change}`);
      return;
    }
    await Promise.all(
      admins.map(async admin => {
        const loadTime = async (): Promise<string> =>
          (await admin.query('select pg_conf_load_time()::text as at')).rows[0].at;
        const before = await loadTime();
        // The new default must not apply to this connection.
        await admin.query(`set ${name} from current`);
        // The cluster would take an ALTER SYSTEM into its own configuration, and keep it.
        const file = join((await admin.query('show data_directory')).rows[0].data_directory, 'user.conf');
        writeFileSync(file, value === null ? '' : `${name} = '${value}'`);
        await admin.query('select pg_reload_conf()');
        await until('the reload', async () => (await loadTime()) !== before);
      }),
    );
  }

  /** Null returns to the default. */
  async setPoolSize(size: number | null): Promise<void> {
    const change = size === null ? ['unset', 'proxy.poolSize'] : ['set', 'proxy.poolSize', String(size)];
    expectSuccess(await this.#command('config', ...change));
  }

  /** Replaces the test database with a new one on both sides. */
  async recreateDatabase(): Promise<void> {
    this.#database = `twin_${Date.now()}`;
    for (const operator of [this.#plainAdmin!, this.#adminClients[0]!]) {
      const { rowCount } = await operator.query('select from pg_roles where rolname = $1', [ROLES[0]]);
      if (rowCount === 0) for (const sql of MAKE_ROLES) await operator.query(sql);
      const { rows } = await operator.query<{ datname: string }>(
        `select datname from pg_database where datname like 'twin\\_%'`,
      );
      await operator.query(`create database ${this.#database} owner ${ROLES[0]} template ${this.#template}`);
      // Sessions take turns, so a lock holder cannot continue while another session waits. Lock waits must therefore
      // time out.
      await operator.query(`alter database ${this.#database} set lock_timeout = '12ms'`);
      await rollBackPreparedTransactions(operator);
      for (const { datname } of rows) await operator.query(`drop database ${datname} with (force)`);
    }
  }

  /** Disconnects and leaves the servers running, so that `start` can reuse them. */
  async detach(): Promise<void> {
    this.resumeReplay();
    await Promise.all([...this.#adminClients, this.#plainAdmin].map(operator => operator?.end()));
    await this.#limitedRouter?.stop();
  }

  async stop(): Promise<void> {
    await this.detach();
    await this.#plain?.stop(10_000);
    await (this.#services?.destroy() ?? this.#command('down'));
  }

  /** Creates a template with a large catalog on both sides, unless an earlier run has left one. */
  async #createTemplate(tables: number): Promise<void> {
    const template = `large_catalog_${tables}`;
    const create = async (operator: pg.Client): Promise<void> => {
      if ((await operator.query('select from pg_database where datname = $1', [template])).rowCount !== 0) return;
      await operator.query('drop database if exists unfinished_template');
      await operator.query('create database unfinished_template');
      const client = await connect(operator.port, String(operator.password), 'unfinished_template');
      for (let tenant = 0; tenant * TABLES_PER_TENANT < tables; tenant++) await client.query(buildTenantSql(tenant));
      await client.end();
      await operator.query(`alter database unfinished_template rename to ${template}`);
    };
    await Promise.all([this.#plainAdmin!, this.#adminClients[0]!].map(create));
    this.#template = template;
  }

  #clusterEndpoint(port: number): TwinEndpoint {
    return { port, database: this.#database, passwordOf: user => (user === 'postgres' ? this.#password : PASSWORD) };
  }

  async #startPlain(): Promise<void> {
    const account = await choosePostgresOsAccount();
    const provider = await prepareEmbeddedInstallation({ account, copyDirectory: '/var/lib/understudy/bin' });
    const operatorSettings = Object.fromEntries(Object.entries(POSTGRES).map(([name, value]) => [name, String(value)]));
    const spec: ServerSpec = {
      provider,
      account,
      paths: memberPaths(join(this.#directory, 'plain')),
      settings: { ...DEFAULT_SETTINGS, port: this.#ports.plain, operatorSettings },
      credentials: { superuser: PASSWORD, superuserRole: 'postgres', replication: PASSWORD, router: PASSWORD },
    };
    if (!existsSync(join(spec.paths.dataDirectory, 'PG_VERSION'))) await initializeDataDirectory(spec);
    this.#plain = new PostgresServer(spec, () => undefined);
    if (!(await this.#plain.attachIfRunning()))
      await this.#plain.start({ role: 'primary', synchronousNames: { kind: 'none' } });
    await this.#plain.waitUntilReady(30_000);
  }

  async #startCluster(proxies: number): Promise<void> {
    // Reads often find no fresh replica in this test, so fall back to the primary quickly.
    // `all` adds whole transactions on replicas to the paths that the default takes.
    const routing = { freshWaitMs: 2, readsInTransactions: process.env['TEST_READS_IN_TRANSACTIONS'] ?? 'all' };
    // Long timeouts prevent a spurious failover on a busy machine during a run of several hours.
    const failover = { leaseMs: 10_000, hangTimeoutMs: 30_000 };
    const settings = { postgres: POSTGRES, routing, failover };
    await (proxies > 1 ? this.#startServices(settings, proxies) : this.#startOnOneMachine(settings));
    const status = await until('a healthy cluster', () => this.#healthy(), 60_000);
    for (const member of status.members) {
      this.#memberPorts.push(member.port);
      if (member.role === 'primary') this.#primaryPort = member.port;
      else this.#startupPids.push(await this.#startupProcess(member.id));
    }
  }

  async #startServices(settings: object, proxies: number): Promise<void> {
    this.#services = await ServiceCluster.start(2, UNDERSTUDY_BIN, { proxies, settings: () => settings });
    const { port, password } = new URL(this.#services.url);
    this.#ports = { ...this.#ports, router: Number(port), http: this.#services.apis[0]!.httpPort };
    this.#password = password;
  }

  async #startOnOneMachine(settings: object): Promise<void> {
    writeFileSync(join(this.#directory, 'understudy.yaml'), stringify(settings));
    const { router, http } = this.#ports;
    // The plain server runs the npm build, and the two sides must report the same version.
    const options = ['--provider', 'embedded', '--port', String(router), '--http-port', String(http)];
    if ((await this.#healthy()) === null) expectSuccess(await this.#command('up', '--detach', '--json', ...options));
    this.#password = decodeURIComponent(new URL((await this.#command('url')).stdout.trim()).password);
  }

  async #connectAdminClients(): Promise<void> {
    this.#plainAdmin = await connect(this.#ports.plain, PASSWORD);
    const ports = [this.#primaryPort, ...this.#memberPorts.filter(port => port !== this.#primaryPort)];
    for (const port of ports) this.#adminClients.push(await connect(port, this.#password));
  }

  async #healthy(): Promise<StatusDocument | null> {
    const response = await fetch(`http://127.0.0.1:${this.#ports.http}/status`).catch(() => null);
    const status = response === null ? null : ((await response.json()) as StatusDocument);
    return status?.verdict === 'healthy' ? status : null;
  }

  async #startupProcess(member: string): Promise<number> {
    const directory = this.#services?.memberDirectory(member) ?? join(this.#directory, 'data', 'members', member);
    const processes = await listServerProcesses(join(directory, 'data'));
    const found = processes.find(({ pid }) =>
      readFileSync(`/proc/${pid}/cmdline`, 'latin1').startsWith('postgres: startup'),
    );
    if (found === undefined) throw new Error(`${member} replays nothing`);
    return found.pid;
  }

  #command(...args: string[]): Promise<ProcessResult> {
    const env = {
      UNDERSTUDY_MEMBER_PORT: String(this.#ports.members),
      NO_COLOR: '1',
      TEST_VERIFY_PLANS: '1',
      TEST_VERIFY_POOLS: '1',
    };
    return run(process.execPath, [UNDERSTUDY_BIN, ...args, '--data', join(this.#directory, 'data')], {
      cwd: this.#directory,
      env,
    });
  }
}

/** Returns the ports stored in the directory's `ports.json`, choosing free ones on first use. */
async function loadPorts(directory: string): Promise<Ports> {
  const file = join(directory, 'ports.json');
  if (existsSync(file)) return JSON.parse(readFileSync(file, 'utf8')) as Ports;
  const ports: Ports = {
    plain: await freePort(),
    router: await freePort(),
    http: await freePort(),
    members: await freePort(),
  };
  writeFileSync(file, JSON.stringify(ports));
  return ports;
}

async function connect(port: number, password: string, database = 'postgres'): Promise<pg.Client> {
  const client = new pg.Client({ host: '127.0.0.1', port, user: 'postgres', password, database });
  client.on('error', () => undefined);
  await client.connect();
  return client;
}

/** Rolls back leftover prepared transactions, which outlive their sessions and prevent dropping their database. */
async function rollBackPreparedTransactions(operator: pg.Client): Promise<void> {
  const { rows } = await operator.query<{ gid: string; database: string }>(
    'select gid, database from pg_prepared_xacts',
  );
  for (const { gid, database } of rows) {
    const client = await connect(operator.port, String(operator.password), database);
    await client.query(`rollback prepared ${client.escapeLiteral(gid)}`);
    await client.end();
  }
}
