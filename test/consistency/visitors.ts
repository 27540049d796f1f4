// A workload that checks read-your-writes across application processes that share only consistency tokens.

import { AppFleet } from './app-fleet.ts';
import type { AppResponse } from './app-messages.ts';
import { checkCounterRead } from './checker.ts';
import type { Traffic } from './frontends.ts';
import { pause, WorkloadStats } from './tally.ts';

const PROCESSES = 3;
const VISITORS = 6;
const TABLE = 'counters_of_visitors';
/** Maximum number of cookies waiting to be used by another visitor. */
const MAX_SHARED_COOKIES = 50;

/** The state that a visitor keeps between requests: a token, and the values that it covers. */
interface Cookie {
  token: string | null;
  /** By key, the values known to be written (`own`) and the values read (`seen`). */
  readonly own: Map<number, number>;
  readonly seen: Map<number, number>;
}

/**
 * Each visitor writes 1, 2, 3 and so on to its own counter, and consecutive requests go to different application
 * processes. A process learns of the others' writes only from the request's token. Occasionally a visitor reads with
 * another visitor's token.
 */
export class Visitors extends WorkloadStats implements Traffic {
  readonly table = TABLE;
  readonly #fleet: AppFleet;
  /** By key, the highest value acknowledged to any visitor. */
  readonly #newest: number[] = Array.from({ length: VISITORS }, () => 0);
  readonly #sharedCookies: Cookie[] = [];
  readonly #running: Promise<void>[] = [];
  #requests = 0;
  #stopped = false;

  constructor(connectionString: string) {
    super();
    this.#fleet = new AppFleet(PROCESSES, connectionString);
  }

  async prepare(): Promise<void> {
    await this.#queryOrThrow(`create table ${TABLE}(key int primary key, value int not null)`);
    await this.#queryOrThrow(`insert into ${TABLE} select k, 0 from generate_series(0, ${VISITORS - 1}) k`);
  }

  start(): void {
    for (let id = 0; id < VISITORS; id++) this.#running.push(this.#visit(id));
  }

  async stop(): Promise<void> {
    this.#stopped = true;
    await Promise.all(this.#running);
    if (this.#running.length === 0) await this.#fleet.stop();
  }

  async missing(): Promise<string[]> {
    const { rows } = await this.#queryOrThrow(`/* understudy:primary */ select key, value from ${TABLE}`);
    await this.#fleet.stop();
    const stored = new Map(rows.map(({ key, value }) => [key, value]));
    return this.#newest.flatMap((n, key) => ((stored.get(key) ?? 0) < n ? [`${key}:${n}`] : []));
  }

  async #visit(id: number): Promise<void> {
    const cookie: Cookie = { token: null, own: new Map(), seen: new Map() };
    for (let n = 1; !this.#stopped; n++) {
      await this.#write(cookie, id, n);
      await this.#read(cookie, id);
      await this.#read(cookie, (id + n) % VISITORS);
      if (n % 5 === 0) this.#shareCookie(cookie);
      const taken = n % 7 === 0 ? this.#sharedCookies.shift() : undefined;
      for (const key of taken?.own.keys() ?? []) await this.#read(taken as Cookie, key);
      await pause();
    }
  }

  #shareCookie({ token, own, seen }: Cookie): void {
    this.#sharedCookies.push({ token, own: new Map(own), seen: new Map(seen) });
    if (this.#sharedCookies.length > MAX_SHARED_COOKIES) this.#sharedCookies.shift();
  }

  async #write(cookie: Cookie, key: number, n: number): Promise<void> {
    const response = await this.#query(`update ${TABLE} set value = $2 where key = $1`, [key, n], cookie.token);
    if (response.error === null) {
      this.writes += 1;
      this.#newest[key] = n;
      cookie.own.set(key, n);
      cookie.token = response.token;
      return;
    }
    this.recordFailedWrite(response.error);
  }

  async #read(cookie: Cookie, key: number): Promise<void> {
    const expected = {
      acknowledged: this.#newest[key] ?? 0,
      acknowledgedBeforeBound: 0,
      own: cookie.own.get(key) ?? 0,
      seen: cookie.seen.get(key) ?? 0,
    };
    const { token } = cookie;
    const response = await this.#query(
      `select value, inet_server_port() as port from ${TABLE} where key = $1`,
      [key],
      token,
    );
    const [row] = response.rows;
    if (response.error !== null || row === undefined) {
      this.recordFailedRead(response.error ?? { message: 'no row' });
      return;
    }
    cookie.token = response.token;
    const { value = 0, port = 0 } = row;
    this.recordRead('token', port);
    const found = checkCounterRead({ ...expected, level: 'token', value });
    const describe = (): string =>
      `counter ${key} shows ${value}, expected ${JSON.stringify(expected)} with ${token}, answered by port ${port}`;
    this.anomalies.record('token', found, describe);
    cookie.seen.set(key, Math.max(value, expected.seen));
  }

  /** Sends a request to the next process in round-robin order. */
  #query(sql: string, values: readonly number[], token: string | null): Promise<AppResponse> {
    this.#requests += 1;
    return this.#fleet.sendRequest(this.#requests % this.#fleet.size, { sql, values, token });
  }

  async #queryOrThrow(sql: string): Promise<AppResponse> {
    const response = await this.#query(sql, [], null);
    if (response.error !== null) throw new Error(`${sql}: ${response.error.message}`);
    return response;
  }
}
