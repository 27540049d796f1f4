// The clients of the check of outages: `strong` readers and a writer at each proxy, and a writer at each member.

import { setTimeout as sleep } from 'node:timers/promises';
import type pg from 'pg';
import type { Machines } from '../machines/machines.ts';
import { until } from '../support/wait.ts';
import { queryOnce, READ_STYLES, type ReadStyle, ReconnectingClient, readInStyle } from './outage-clients.ts';
import { WorkloadStats } from './tally.ts';

export const PROXIES = [0, 1] as const;
export type ProxyIndex = (typeof PROXIES)[number];

const PAUSE_MS = 10;
/** Each login costs both sides a TLS handshake and a password's hash. */
const LOGIN_PAUSE_MS = 50;
/** A member's own writer mostly meets a replica, which refuses it. */
const RETRY_PAUSE_MS = 200;
/** A commit that waits for lost replicas is acknowledged within this time, when the primary goes on alone. */
const DIRECT_TIMEOUT_MS = 15_000;
/** The counter whose value is the number of the newest table; see `changeSchema`. */
const SCHEMA_KEY = 'schema';
/** The counter of `commitOnce`. */
const SINGLE_KEY = 'single commits';
/** Enough that each worker of a proxy probably gets one. */
const IDLE_READERS_PER_PROXY = 4;

interface Reader {
  readonly name: string;
  readonly proxy: ProxyIndex;
  readonly style: ReadStyle;
}

/** Each writer increases its own counter. Each read must show all that was acknowledged before it began. */
export class OutageWorkload extends WorkloadStats {
  readonly #machines: Machines;
  readonly #readers: readonly Reader[] = PROXIES.flatMap(proxy =>
    READ_STYLES.map(style => ({ name: `${style} reader at proxy ${proxy + 1}`, proxy, style })),
  );
  readonly #acknowledged = new Map<string, number>();
  /** The number of successful steps of each client of a proxy. */
  readonly #steps = new Map<string, number>();
  readonly #clients: ReconnectingClient[] = [];
  readonly #readerClients: ReconnectingClient[] = [];
  #reconnections = 0;
  /** The unfinished reads of {@link openIdleReaders}. */
  #singleReads = 0;
  #isStopped = false;
  staleReads = 0;

  constructor(machines: Machines) {
    super();
    this.#machines = machines;
  }

  get readCount(): number {
    return this.#readers.reduce((sum, { name }) => sum + this.#steps.get(name)!, 0);
  }

  async start(): Promise<void> {
    const machines = this.#machines;
    const first = { connectionString: machines.url(0) };
    await queryOnce(first, 'create table counters(key text primary key, value int not null); create table bulk(n int)');
    await this.changeSchema(first);
    for (const reader of this.#readers) void this.#read(reader);
    for (const proxy of PROXIES) void this.#writeThroughProxy(proxy);
    for (const address of machines.members) void this.#writeDirectly(address);
    await this.waitForProgress();
  }

  stop(): void {
    this.#isStopped = true;
    for (const client of this.#clients) client.abort();
  }

  /** Makes all readers give up their sessions and log in again. */
  reconnectReaders(): void {
    this.#reconnections += 1;
    for (const client of this.#readerClients) client.abort();
  }

  /** Creates a table, and redefines a view to read it. The readers use both from then on. */
  async changeSchema(config: pg.ClientConfig): Promise<void> {
    const n = (this.#acknowledged.get(SCHEMA_KEY) ?? 0) + 1;
    await queryOnce(
      config,
      `create table schema_${n} as select ${n} as n; create or replace view newest_schema as table schema_${n}`,
    );
    this.#acknowledged.set(SCHEMA_KEY, n);
  }

  /** Commits one write in a session of its own. Each later read must show it. */
  async commitOnce(config: pg.ClientConfig): Promise<void> {
    const client = this.#createClient(config);
    await this.#write(client, SINGLE_KEY, (this.#acknowledged.get(SINGLE_KEY) ?? 0) + 1);
    client.close();
  }

  /**
   * Opens sessions that have read nothing, so that only a read's own floor keeps it fresh. The returned function starts
   * one read in each of them, for which {@link waitForProgress} then waits.
   */
  async openIdleReaders(): Promise<() => void> {
    const readers = PROXIES.flatMap(proxy =>
      Array.from({ length: IDLE_READERS_PER_PROXY }, () => ({
        name: `idle reader at proxy ${proxy + 1}`,
        client: this.#createClient({ connectionString: this.#machines.url(proxy) }),
      })),
    );
    await Promise.all(readers.map(({ client }) => client.query('')));
    return () => {
      for (const { name, client } of readers) {
        this.#singleReads += 1;
        void this.#readAndCheck(client, name, 'autocommit', 0)
          .catch(({ message }: Error) => this.recordFailedRead({ message: `${name}: ${message}` }))
          .finally(() => {
            this.#singleReads -= 1;
            client.close();
          });
      }
    };
  }

  /** Resolves when each client of a proxy has begun and finished another step. Rejects if one of them hangs. */
  async waitForProgress(): Promise<void> {
    const before = new Map(this.#steps);
    const listWaiting = (): string[] => [
      ...[...this.#steps].flatMap(([name, steps]) => (steps < before.get(name)! + 2 ? [name] : [])),
      ...(this.#singleReads > 0 ? ['idle readers'] : []),
    ];
    await until(
      'progress of all clients',
      () => listWaiting().length === 0,
      60_000,
      () => `These wait: ${listWaiting().join(', ')}`,
    );
  }

  /**
   * Returns, for each reader of these proxies, the number of reads that it both began and finished during this call.
   * The call takes `minMs`, or up to `maxMs` while one of these numbers is 0.
   */
  async countReads(proxies: readonly ProxyIndex[], minMs: number, maxMs: number): Promise<ReadonlyMap<string, number>> {
    const before = new Map(this.#steps);
    const deadlineMs = performance.now() + maxMs;
    const names = this.#readers.filter(({ proxy }) => proxies.includes(proxy)).map(({ name }) => name);
    const count = (name: string): number => Math.max(0, this.#steps.get(name)! - before.get(name)! - 1);
    await sleep(minMs);
    await until('reads', () => names.every(name => count(name) > 0) || performance.now() > deadlineMs);
    return new Map(names.map(name => [name, count(name)]));
  }

  #createClient(config: pg.ClientConfig): ReconnectingClient {
    const client = new ReconnectingClient(config);
    this.#clients.push(client);
    return client;
  }

  async #repeat(name: string, pauseMs: number, step: (n: number) => Promise<void>, onError: (error: Error) => void) {
    this.#steps.set(name, 0);
    for (let n = 1; !this.#isStopped; n++) {
      try {
        await step(n);
        this.#steps.set(name, this.#steps.get(name)! + 1);
        await sleep(pauseMs);
      } catch (error) {
        if (!this.#isStopped) onError(error as Error);
        await sleep(RETRY_PAUSE_MS);
      }
    }
  }

  #read({ name, proxy, style }: Reader): Promise<void> {
    const client = this.#createClient({ connectionString: this.#machines.url(proxy) });
    this.#readerClients.push(client);
    let reconnections = 0;
    const read = async (n: number): Promise<void> => {
      reconnections = this.#reconnections;
      await this.#readAndCheck(client, name, style, n);
    };
    return this.#repeat(name, style === 'login' ? LOGIN_PAUSE_MS : PAUSE_MS, read, ({ message }) => {
      if (reconnections === this.#reconnections) this.recordFailedRead({ message: `${name}: ${message}` });
    });
  }

  /** `n` is the number of the reader's step. */
  async #readAndCheck(client: ReconnectingClient, name: string, style: ReadStyle, n: number): Promise<void> {
    const expected = new Map(this.#acknowledged);
    const schema = n % 2 === 0 ? 'newest_schema' : `schema_${expected.get(SCHEMA_KEY)}`;
    const sql = `select key, value from counters union all select '${SCHEMA_KEY}', n from ${schema}`;
    const rows = await readInStyle<{ key: string; value: number }>(client, style, sql);
    const getValue = (key: string): number => rows.find(row => row.key === key)?.value ?? 0;
    const missed = [...expected].find(([key, value]) => getValue(key) < value);
    if (missed === undefined) return;
    const [key, value] = missed;
    this.staleReads += 1;
    this.anomalies.record('strong', ['stale'], () => `${name}: counter ${key} shows ${getValue(key)} after ${value}`);
  }

  #writeThroughProxy(proxy: ProxyIndex): Promise<void> {
    const client = this.#createClient({ connectionString: this.#machines.url(proxy) });
    const name = `writer at proxy ${proxy + 1}`;
    return this.#repeat(
      name,
      PAUSE_MS,
      n => this.#write(client, name, n),
      error => this.recordFailedWrite(error),
    );
  }

  /** Writes whenever the member accepts that, also while no proxy reaches it. */
  async #writeDirectly(address: string): Promise<void> {
    const timeouts = { connectionTimeoutMillis: DIRECT_TIMEOUT_MS, query_timeout: DIRECT_TIMEOUT_MS };
    const client = this.#createClient({ ...this.#machines.directLogin(address), ...timeouts });
    for (let n = 1; !this.#isStopped; n++)
      await this.#write(client, `writer at ${address}`, n).then(
        () => sleep(PAUSE_MS),
        () => sleep(RETRY_PAUSE_MS),
      );
  }

  /** A write that was given up may still run later, and must not lower the counter. */
  async #write(client: ReconnectingClient, key: string, n: number): Promise<void> {
    await client.query(
      `insert into counters values ('${key}', ${n}) on conflict (key) do update set value = greatest(counters.value, ${n})`,
    );
    this.#acknowledged.set(key, n);
    this.writes += 1;
  }
}
