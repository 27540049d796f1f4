// Runs a random series of migrations and maintenance commands while clients check invariants. A seed repeats the
// series, but not its timing.

import { setTimeout as sleep } from 'node:timers/promises';
import pg from 'pg';
import { seededRandom } from '../../packages/core/test/routing/fixtures.ts';
import { primaryOf, type TestCluster } from '../support/cluster.ts';
import { until } from '../support/wait.ts';
import { CLIENTS, type ClientContext, type Totals } from './clients.ts';
import { type Command, SCHEMA, STEPS } from './steps.ts';

export interface MigrationOptions {
  /** Where the clients connect. With `router`, each command goes through the router or past it at random. */
  readonly target: 'primary' | 'router';
  readonly seed: number;
  /** Each round has every step once. */
  readonly rounds: number;
  readonly maxPauseMs: number;
}

export interface MigrationResult {
  /** Errors, wrong answers, and what was left on the servers. */
  readonly problems: string[];
  /** The reads of each kind of client. */
  readonly reads: Record<string, { all: number; onReplicas: number }>;
}

const THINK_MS = 10;
/** A statement that takes this long counts as hanging. */
const TIMEOUT_MS = 60_000;
const LEFTOVERS_SQL = `SELECT state || ': ' || query AS what FROM pg_stat_activity
    WHERE datname = current_database() AND backend_type = 'client backend' AND pid <> pg_backend_pid()
      AND (state <> 'idle' OR backend_xmin IS NOT NULL OR pid IN (SELECT pid FROM pg_locks))
  UNION ALL SELECT 'replay waits for ' || wait_event FROM pg_stat_activity
    WHERE backend_type = 'startup' AND wait_event_type IN ('Lock', 'BufferPin')
  UNION ALL SELECT 'invalid index ' || indexrelid::regclass FROM pg_index WHERE NOT indisvalid`;

function createRandomBelow(seed: number): ClientContext['below'] {
  const random = seededRandom(seed);
  return limit => Math.floor(random() * limit);
}

function* shuffleCommands(rounds: number, below: ClientContext['below']): Generator<Command> {
  for (let round = 0; round < rounds; round++)
    for (const left = [...STEPS]; left.length > 0;) yield* left.splice(below(left.length), 1).flat();
}

class MigrationRun {
  readonly #cluster: TestCluster;
  readonly #options: MigrationOptions;
  readonly #database: string;
  readonly #result: MigrationResult = { problems: [], reads: {} };
  readonly #connections: pg.Client[] = [];
  /** The operation that each client is running. */
  readonly #operations: Promise<void>[] = [];
  #statement = 'the start';
  #hasEnded = false;

  constructor(cluster: TestCluster, options: MigrationOptions) {
    this.#cluster = cluster;
    this.#options = options;
    this.#database = `${options.target}_${options.seed}`;
  }

  async run(): Promise<MigrationResult> {
    const status = await this.#cluster.waitUntilHealthy();
    const primary = primaryOf(status);
    const port = this.#options.target === 'router' ? this.#cluster.port : primary.port;
    try {
      const admin = await this.#connect(primary.port, 'postgres');
      await admin.query(`CREATE DATABASE ${this.#database}`);
      await admin.query(`ALTER DATABASE ${this.#database} SET enable_seqscan = off`);
      const direct = await this.#connect(primary.port);
      await direct.query(SCHEMA);
      const migrators = [direct, await this.#connect(port)];
      const clients = await Promise.all(CLIENTS.map(() => this.#connect(port)));
      const traffic = clients.map((client, index) => this.#runClient(client, index, primary.id));
      await this.#migrate(migrators).catch(error => this.#report('the migration', error));
      this.#hasEnded = true;
      await Promise.all(traffic);
      // The clients are still connected, because a disconnect could clean up what their transactions have left.
      for (const member of status.members) await this.#findLeftovers(member.id, await this.#connect(member.port));
      return this.#result;
    } finally {
      await Promise.all(this.#connections.map(client => client.end()));
    }
  }

  async #connect(port: number, pathname = this.#database): Promise<pg.Client> {
    const connectionString = Object.assign(new URL(this.#cluster.url), { port, pathname }).href;
    const client = new pg.Client({ connectionString, query_timeout: TIMEOUT_MS });
    client.on('error', error => this.#report('a connection', error));
    await client.connect();
    this.#connections.push(client);
    return client;
  }

  #report(who: string, { message, code, detail }: Error & { code?: string; detail?: string }): void {
    this.#result.problems.push(`${who}, after ${this.#statement}: ${[code, message, detail].join(' ').trim()}`);
  }

  async #migrate(migrators: readonly pg.Client[]): Promise<void> {
    const below = createRandomBelow(this.#options.seed);
    for (const command of shuffleCommands(this.#options.rounds, below)) {
      const [statements, first] = [[command].flat(), below(migrators.length)];
      this.#statement = statements.join(' beside ');
      await Promise.all(statements.map((sql, i) => migrators[(first + i) % migrators.length]!.query(sql)));
      await Promise.all(this.#operations);
    }
  }

  async #runClient(client: pg.Client, index: number, primaryId: string): Promise<void> {
    const { target, seed, maxPauseMs } = this.#options;
    const operate = CLIENTS[index]!;
    const counts = (this.#result.reads[operate.name] ??= { all: 0, onReplicas: 0 });
    const read: ClientContext['read'] = async query => {
      const { rows } = await client.query<Totals>(query);
      counts.all += 1;
      if (target === 'primary') return rows;
      const [route] = (await client.query('SHOW understudy.last_route')).rows;
      if (!route['understudy.last_route'].startsWith(`${primaryId}:`)) counts.onReplicas += 1;
      return rows;
    };
    const context = { client, read, maxPauseMs, below: createRandomBelow(seed * 100 + index) };
    while (!this.#hasEnded) {
      this.#operations[index] = operate(context).catch(async error => {
        this.#report(operate.name, error);
        await client.query('ROLLBACK').catch(() => (this.#hasEnded = true));
      });
      await this.#operations[index];
      await sleep(THINK_MS);
    }
  }

  async #findLeftovers(member: string, client: pg.Client): Promise<void> {
    let rows: readonly { what: string }[] = [];
    await until('an idle server', async () => {
      ({ rows } = await client.query(LEFTOVERS_SQL));
      return rows.length === 0 ? true : null;
    }).catch(error => this.#report(`${member} with ${rows.map(({ what }) => what).join('; ')}`, error));
  }
}

/** Runs in a new database of the cluster. Rejects only if the setup fails. */
export const runMigrations = (cluster: TestCluster, options: MigrationOptions): Promise<MigrationResult> =>
  new MigrationRun(cluster, options).run();
