// Starts a real cluster with pgbench data for the benchmarks.

import { chmodSync, existsSync, mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import pg from 'pg';
import type { StatusDocument } from '../../packages/server/src/api/types.ts';
import { UNDERSTUDY_BIN } from '../../test/support/cluster.ts';
import { freePort } from '../../test/support/free-port.ts';
import { run } from '../../test/support/program.ts';
import { until } from '../../test/support/wait.ts';
import type { Endpoint } from '../peers/peer.ts';
import { runPgbench } from './pgbench.ts';
import { warmUpRouter } from './warm-up.ts';

/**
 * pgbench scale factor, 100,000 accounts each. The data fits in memory, so that the benchmark measures routers and not
 * disks.
 */
const SCALE = 10;
const START_TIMEOUT_MS = 120_000;
/**
 * The servers are saturated or CPU-capped on purpose, and their slowness must not trigger a failover. These settings do
 * not affect routing.
 */
const RELAXED_FAILOVER_TIMEOUTS = {
  UNDERSTUDY_FAILOVER_HANG_TIMEOUT_MS: '60000',
  UNDERSTUDY_FAILOVER_LEASE_MS: '60000',
};

/**
 * The cluster's only non-default PostgreSQL setting: enough connections for the largest scenario, while several peers
 * keep theirs open.
 */
export const BENCH_SETTINGS: BenchClusterOptions['postgres'] = { max_connections: 2500 };

export interface BenchClusterOptions {
  /** A directory that is kept for the next run. Null uses a temporary one. */
  readonly keptDirectory: string | null;
  readonly replicas: number;
  /** PostgreSQL settings that differ from Understudy's defaults. */
  readonly postgres: Readonly<Record<string, string | number>>;
  /** The proxy's threads. Defaults to 1. */
  readonly workers?: number;
  /** Defaults to this checkout on the current Node.js. */
  readonly program?: readonly [runtime: string, bin: string];
  /** Further flags for `understudy up`. */
  readonly flags?: readonly string[];
}

interface Ports {
  readonly router: number;
  readonly http: number;
  readonly members: number;
}

/** The cluster whose servers all peers connect to. */
export class BenchCluster {
  readonly directory: string;
  readonly #ports: Ports;
  readonly #options: BenchClusterOptions;
  #status: StatusDocument | null = null;
  #password = '';

  private constructor(directory: string, ports: Ports, options: BenchClusterOptions) {
    this.directory = directory;
    this.#ports = ports;
    this.#options = options;
  }

  static async start(options: BenchClusterOptions): Promise<BenchCluster> {
    const directory = options.keptDirectory ?? mkdtempSync(join(tmpdir(), 'understudy-bench-'));
    mkdirSync(directory, { recursive: true });
    // The system accounts of PostgreSQL and PgBouncer must be able to traverse the directory.
    chmodSync(directory, 0o755);
    const cluster = new BenchCluster(directory, await loadOrAllocatePorts(directory), options);
    try {
      cluster.#configure();
      await cluster.#up();
      await cluster.#loadPgbenchData();
    } catch (error) {
      await cluster.stop();
      throw error;
    }
    return cluster;
  }

  get router(): Endpoint {
    return this.#endpoint(this.#ports.router);
  }

  get primary(): Endpoint {
    return this.#endpoint(this.#members('primary')[0]?.port ?? 0);
  }

  get replicas(): readonly Endpoint[] {
    return this.#members('replica').map(member => this.#endpoint(member.port));
  }

  /** Process ID of the proxy. */
  get routerPid(): number {
    return this.#currentStatus.router.pid ?? 0;
  }

  get postmasterPids(): readonly number[] {
    return this.#currentStatus.members.flatMap(member => member.postmasterPid ?? []);
  }

  get primaryId(): string {
    return this.#members('primary')[0]?.id ?? '';
  }

  get primaryPid(): number {
    return this.#members('primary')[0]?.postmasterPid ?? 0;
  }

  get replicaPids(): readonly number[] {
    return this.#members('replica').flatMap(member => member.postmasterPid ?? []);
  }

  /** Adds or removes replicas while the cluster runs, until it has this many. */
  async resizeTo(replicas: number): Promise<void> {
    for (let count = this.replicas.length; count !== replicas; count = this.replicas.length) {
      if (count < replicas) await this.#command('replica', 'add', '--json');
      else await this.#command('replica', 'remove', this.#members('replica').at(-1)?.id ?? '', '--yes', '--json');
      const target = count < replicas ? count + 1 : count - 1;
      this.#status = await until(
        `a healthy cluster of ${target} replicas`,
        () => this.#fetchStatusIfHealthy(target),
        START_TIMEOUT_MS,
      );
    }
    await this.waitForReplicas();
  }

  /** Warms up the JIT compiler, as it would be in a router under production load. */
  async warmUp(): Promise<void> {
    for (const mode of ['simple', 'extended', 'prepared'] as const)
      await warmUpRouter(this.router, seconds =>
        runPgbench({ to: this.router, mode, clients: 8, seconds, work: ['-S'] }, () => undefined),
      );
  }

  async stop(): Promise<void> {
    await this.#command('down');
    if (this.#options.keptDirectory === null) rmSync(this.directory, { recursive: true, force: true });
  }

  get #currentStatus(): StatusDocument {
    if (this.#status === null) throw new Error('the cluster has not been started');
    return this.#status;
  }

  #members(role: 'primary' | 'replica'): StatusDocument['members'] {
    return this.#currentStatus.members.filter(member => member.role === role);
  }

  #endpoint(port: number): Endpoint {
    return { host: '127.0.0.1', port, user: 'postgres', password: this.#password, database: 'postgres' };
  }

  /** Writes the configuration file into the directory in which `up` runs. */
  #configure(): void {
    const settings = Object.entries(this.#options.postgres).map(([name, value]) => `  ${name}: ${value}\n`);
    if (settings.length > 0) writeFileSync(join(this.directory, 'understudy.yaml'), `postgres:\n${settings.join('')}`);
  }

  async #up(): Promise<void> {
    const { router, http } = this.#ports;
    const replicas = String(this.#options.replicas);
    await this.#command(
      'up',
      '--detach',
      '--json',
      '--port',
      String(router),
      '--http-port',
      String(http),
      '--replicas',
      replicas,
      ...(this.#options.flags ?? []),
    );
    this.#password = new URL((await this.#command('url')).trim()).password;
    this.#status = await until(
      'a healthy cluster',
      () => this.#fetchStatusIfHealthy(this.#options.replicas),
      START_TIMEOUT_MS,
    );
  }

  async #fetchStatusIfHealthy(replicas: number): Promise<StatusDocument | null> {
    const response = await fetch(`http://127.0.0.1:${this.#ports.http}/status`).catch(() => null);
    const status = response === null ? null : ((await response.json()) as StatusDocument);
    const running = status?.members.filter(member => member.role === 'replica' && member.state === 'running').length;
    return status?.verdict === 'healthy' && running === replicas ? status : null;
  }

  async #loadPgbenchData(): Promise<void> {
    const [filled] = await this.query(this.primary, "SELECT to_regclass('pgbench_accounts') IS NOT NULL AS there");
    if (filled?.['there'] !== true) {
      const { host, port, user, password, database } = this.primary;
      const args = ['-i', '-q', '-s', String(SCALE), '-h', host, '-p', String(port), '-U', user, database];
      const outcome = await run('pgbench', args, { env: { PGPASSWORD: password } });
      if (outcome.code !== 0) throw new Error(`pgbench -i: ${outcome.stderr}`);
      // Otherwise a checkpoint would run during the first minutes of the measurement.
      await this.query(this.primary, 'CHECKPOINT');
    }
    await this.waitForReplicas();
  }

  /** Waits until every replica has replayed all WAL that the primary has flushed. */
  async waitForReplicas(): Promise<void> {
    const [at] = await this.query(this.primary, 'SELECT pg_current_wal_flush_lsn() AS lsn');
    for (const replica of this.replicas) {
      const caughtUp = `SELECT pg_last_wal_replay_lsn() >= '${String(at?.['lsn'])}' AS yes`;
      await until(
        'replicas that have all rows',
        async () => (await this.query(replica, caughtUp))[0]?.['yes'] === true,
      );
    }
  }

  /** Runs a query on a new connection. */
  async query(server: Endpoint, sql: string): Promise<readonly Record<string, unknown>[]> {
    return (await this.withClient(server, client => client.query(sql))).rows as Record<string, unknown>[];
  }

  /** Keeps a new connection open while `use` runs. */
  async withClient<T>(server: Endpoint, use: (client: pg.Client) => Promise<T>): Promise<T> {
    const client = new pg.Client(server);
    // A lost connection fails the next query.
    client.on('error', () => undefined);
    await client.connect();
    try {
      return await use(client);
    } finally {
      await client.end();
    }
  }

  async #command(...args: string[]): Promise<string> {
    const env = {
      ...RELAXED_FAILOVER_TIMEOUTS,
      UNDERSTUDY_MEMBER_PORT: String(this.#ports.members),
      UNDERSTUDY_PROXY_WORKERS: String(this.#options.workers ?? 1),
      NO_COLOR: '1',
    };
    const [runtime, bin] = this.#options.program ?? [process.execPath, UNDERSTUDY_BIN];
    const outcome = await run(runtime, [bin, ...args, '--data', join(this.directory, 'data')], {
      cwd: this.directory,
      env,
    });
    if (outcome.code !== 0) throw new Error(`understudy ${args[0]}: ${outcome.stderr}`);
    return outcome.stdout;
  }
}

/** Returns the cluster's ports, which stay the same across starts in one directory. */
async function loadOrAllocatePorts(directory: string): Promise<Ports> {
  const file = join(directory, 'ports.json');
  if (existsSync(file)) return JSON.parse(readFileSync(file, 'utf8')) as Ports;
  const ports: Ports = { router: await freePort(), http: await freePort(), members: await freePort() };
  writeFileSync(file, JSON.stringify(ports));
  return ports;
}
