// A soak test client that uses many kinds of session state and verifies that none leaks between clients.

import pg from 'pg';

/** A seeded generator of numbers in [0, 1), which makes runs repeatable. */
export type Random = () => number;

/** A problem that a client detected. The run continues, so that one report lists all problems. */
export interface SoakProblem {
  readonly client: number;
  readonly what: string;
}

/** Number of shared counters. Clients that share a counter increment it under the same lock. */
export const COUNTERS = 50;

export const SCHEMA = `
  CREATE TABLE soak_rows (owner int, n int, PRIMARY KEY (owner, n));
  CREATE TABLE soak_counters (id int PRIMARY KEY, value bigint NOT NULL);
  INSERT INTO soak_counters SELECT i, 0 FROM generate_series(0, ${COUNTERS - 1}) i`;

const pause = (ms: number): Promise<void> => new Promise(resolve => setTimeout(resolve, ms));

/**
 * A client with its own settings, prepared statements, locks and rows. It checks every result against what it expects.
 */
export class SoakClient {
  readonly #id: number;
  readonly #url: string;
  readonly #random: Random;
  readonly #onProblem: (problem: SoakProblem) => void;
  #client: pg.Client | null = null;
  /** Number of acknowledged rows. */
  #rows = 0;
  #operations = 0;
  #counted = 0;

  constructor(id: number, url: string, random: Random, onProblem: (problem: SoakProblem) => void) {
    this.#id = id;
    this.#url = url;
    this.#random = random;
    this.#onProblem = onProblem;
  }

  get operations(): number {
    return this.#operations;
  }

  /** Number of times this client has incremented its counter. */
  get counted(): number {
    return this.#counted;
  }

  get counter(): number {
    return this.#id % COUNTERS;
  }

  async run(untilMs: number, thinkMs: number): Promise<void> {
    await pause(this.#random() * thinkMs);
    while (performance.now() < untilMs) {
      try {
        this.#client ??= await this.#connect();
        await this.#step(this.#client);
        this.#operations += 1;
      } catch (error) {
        const { code = '', message } = error as { code?: string; message: string };
        this.#reportProblem(`${code} ${message}`);
        await this.#disconnect();
      }
      await pause(this.#random() * 2 * thinkMs);
    }
    await this.#disconnect();
  }

  async #connect(): Promise<pg.Client> {
    const client = new pg.Client({ connectionString: this.#url, application_name: `soak ${this.#id}` });
    client.on('error', error => this.#reportProblem(`the connection ended: ${error.message}`));
    await client.connect();
    await client.query(`SET work_mem = '${this.#workMem}'`);
    await client.query("SELECT set_config('soak.owner', $1, false)", [String(this.#id)]);
    return client;
  }

  async #disconnect(): Promise<void> {
    const client = this.#client;
    this.#client = null;
    await client?.end().catch(() => undefined);
  }

  get #workMem(): string {
    return `${1024 + this.#id}kB`;
  }

  #reportProblem(what: string): void {
    this.#onProblem({ client: this.#id, what });
  }

  #check(what: string, actual: unknown, expected: unknown): void {
    if (JSON.stringify(actual) !== JSON.stringify(expected))
      this.#reportProblem(`${what}: ${JSON.stringify(actual)}, not ${JSON.stringify(expected)}`);
  }

  async #step(client: pg.Client): Promise<void> {
    const roll = this.#random();
    if (roll < 0.35) return this.#readSettings(client);
    if (roll < 0.6) return this.#checkPreparedStatement(client);
    if (roll < 0.75) return this.#writeAndRead(client);
    if (roll < 0.83) return this.#checkRollback(client);
    if (roll < 0.9) return this.#incrementCounter(client);
    if (roll < 0.94) return this.#checkErrors(client);
    if (roll < 0.98) return this.#checkAdvisoryLock(client);
    if (roll < 0.985) return this.#checkTemporaryTable(client);
    if (roll < 0.99) return this.#checkSqlPrepare(client);
    await this.#disconnect();
  }

  async #readSettings(client: pg.Client): Promise<void> {
    const { rows } = await client.query(
      "SELECT current_setting('work_mem') AS mem, current_setting('soak.owner') AS owner, current_setting('application_name') AS name",
    );
    this.#check('settings', rows, [
      { mem: formatMemorySetting(1024 + this.#id), owner: String(this.#id), name: `soak ${this.#id}` },
    ]);
  }

  /** All clients use the same statement name for different SQL. */
  async #checkPreparedStatement(client: pg.Client): Promise<void> {
    const n = Math.floor(this.#random() * 1000);
    const { rows } = await client.query({
      name: 'mine',
      text: `SELECT ${this.#id} AS owner, $1::int AS n`,
      values: [n],
    });
    this.#check('prepared statement', rows, [{ owner: this.#id, n }]);
  }

  async #writeAndRead(client: pg.Client): Promise<void> {
    await client.query('INSERT INTO soak_rows VALUES ($1, $2)', [this.#id, this.#rows]);
    this.#rows += 1;
    const { rows } = await client.query('SELECT count(*)::int AS n, max(n) AS last FROM soak_rows WHERE owner = $1', [
      this.#id,
    ]);
    this.#check('own rows', rows, [{ n: this.#rows, last: this.#rows - 1 }]);
  }

  async #checkRollback(client: pg.Client): Promise<void> {
    await client.query('BEGIN');
    await client.query("SET LOCAL work_mem = '99MB'");
    await client.query("SET soak.owner = 'nobody'");
    await client.query('INSERT INTO soak_rows VALUES ($1, $2)', [this.#id, -1]);
    this.#check('setting of the transaction', (await client.query('SHOW work_mem')).rows, [{ work_mem: '99MB' }]);
    await client.query('ROLLBACK');
    await this.#readSettings(client);
  }

  /**
   * Increments a counter with a separate read and write under an advisory lock. If the lock fails to exclude other
   * clients, updates are lost.
   */
  async #incrementCounter(client: pg.Client): Promise<void> {
    await client.query('BEGIN');
    await client.query('SELECT pg_advisory_xact_lock(1000000 + $1)', [this.counter]);
    const { rows } = await client.query('SELECT value FROM soak_counters WHERE id = $1', [this.counter]);
    await client.query('UPDATE soak_counters SET value = $2 WHERE id = $1', [this.counter, Number(rows[0].value) + 1]);
    await client.query('COMMIT');
    this.#counted += 1;
  }

  async #checkErrors(client: pg.Client): Promise<void> {
    const code = await client.query('SELECT 1 / $1::int', [0]).then(
      () => 'no error',
      (error: { code: string }) => error.code,
    );
    this.#check('division by zero', code, '22012');
    const both = (await client.query(
      `SELECT ${this.#id} AS a; SELECT ${this.#id + 1} AS b`,
    )) as unknown as pg.QueryResult[];
    this.#check(
      'two statements',
      both.map(result => result.rows),
      [[{ a: this.#id }], [{ b: this.#id + 1 }]],
    );
  }

  async #checkAdvisoryLock(client: pg.Client): Promise<void> {
    const got = await client.query('SELECT pg_try_advisory_lock($1) AS got', [this.#id]);
    this.#check('own lock', got.rows, [{ got: true }]);
    const released = await client.query('SELECT pg_advisory_unlock($1) AS released', [this.#id]);
    this.#check('own unlock', released.rows, [{ released: true }]);
  }

  async #checkTemporaryTable(client: pg.Client): Promise<void> {
    await client.query(`CREATE TEMP TABLE mine AS SELECT ${this.#id} AS owner`);
    this.#check('temporary table', (await client.query('SELECT owner FROM mine')).rows, [{ owner: this.#id }]);
    await client.query('DISCARD TEMP');
  }

  async #checkSqlPrepare(client: pg.Client): Promise<void> {
    await client.query(`PREPARE own AS SELECT ${this.#id} AS owner`);
    this.#check('EXECUTE', (await client.query('EXECUTE own')).rows, [{ owner: this.#id }]);
    await client.query('DEALLOCATE own');
  }
}

/** Formats a size in kB the way PostgreSQL shows a memory setting. */
function formatMemorySetting(kilobytes: number): string {
  return kilobytes % 1024 === 0 ? `${kilobytes / 1024}MB` : `${kilobytes}kB`;
}
