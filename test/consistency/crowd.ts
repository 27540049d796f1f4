// A workload of clients that all send the same read at the same time, so that the router shares executions among them.
// The clients differ in role and settings, and each checks that its result is fresh and is its own.

import type pg from 'pg';
import { acknowledgeFailedWrite } from '../support/ledger.ts';
import { pause, type WorkloadStats } from './tally.ts';

/** The first and second differ only in the role, and the first and third only in a setting. */
const IDENTITIES = [
  { role: 'pg_read_all_data', zone: 'UTC', hour: 12 },
  { role: 'pg_monitor', zone: 'UTC', hour: 12 },
  { role: 'pg_read_all_data', zone: 'Asia/Tokyo', hour: 21 },
] as const;
const READERS_PER_IDENTITY = 3;

/** One writer that increments a counter, and `strong` readers of that counter. */
export class Crowd {
  readonly #table: string;
  readonly #newClient: () => pg.Client;
  readonly #stats: WorkloadStats;
  readonly #readSql: string;
  #acknowledged = 0;

  /** @param countedRows Each read also counts this many rows, which makes it last longer. */
  constructor(table: string, newClient: () => pg.Client, stats: WorkloadStats, countedRows = 1000) {
    this.#table = table;
    this.#newClient = newClient;
    this.#stats = stats;
    this.#readSql = `select value, current_user as role, date_part('hour', noon) as hour,
      (select count(*) from generate_series(1, ${countedRows})) from ${table} where key = $1`;
  }

  async prepare(): Promise<void> {
    const client = await this.#connect();
    await client.query(
      `create table ${this.#table} as select 1 as key, 0 as value, timestamptz '2020-01-01 12:00Z' as noon`,
    );
    await client.query(`grant select on ${this.#table} to public`);
    await client.end();
  }

  /** Resolves when `isStopped` has returned true and all clients have disconnected. */
  async run(isStopped: () => boolean): Promise<void> {
    const readers = IDENTITIES.flatMap(identity =>
      Array.from({ length: READERS_PER_IDENTITY }, () => this.#read(identity, isStopped)),
    );
    await Promise.all([this.#write(isStopped), ...readers]);
  }

  async #connect(): Promise<pg.Client> {
    const client = this.#newClient();
    client.on('error', error => this.#stats.unexpectedErrors.push(`connection lost: ${error.message}`));
    await client.connect();
    return client;
  }

  async #write(isStopped: () => boolean): Promise<void> {
    const client = await this.#connect();
    for (let n = 1; !isStopped(); n++) {
      await client.query(`update ${this.#table} set value = $1`, [n]).then(
        () => (this.#acknowledged = n),
        (error: Error) => {
          this.#stats.recordFailedWrite(error);
          return acknowledgeFailedWrite(client);
        },
      );
      await pause();
    }
    await client.end();
  }

  async #read({ role, zone, hour }: (typeof IDENTITIES)[number], isStopped: () => boolean): Promise<void> {
    const client = await this.#connect();
    await client.query(`set understudy.consistency = 'strong'`);
    await client.query(`set role ${role}; set timezone = '${zone}'`);
    while (!isStopped()) {
      const acknowledged = this.#acknowledged;
      try {
        const [row] = (await client.query(this.#readSql, [1])).rows;
        const describe = (): string => `${role} in ${zone} read ${JSON.stringify(row)} after ${acknowledged}`;
        this.#stats.anomalies.record('strong', row.value < acknowledged ? ['stale'] : [], describe);
        this.#stats.anomalies.record('strong', row.role !== role || row.hour !== hour ? ['foreign'] : [], describe);
      } catch (error) {
        this.#stats.recordFailedRead(error as Error);
      }
      await pause();
    }
    await client.end();
  }
}
