// The clients that the check and the benchmark of outages have in common. In an outage the primary does not answer.

import pg from 'pg';

/** A client that logs in when it has a statement to run and no connection. */
export class ReconnectingClient {
  readonly #config: pg.ClientConfig;
  #client: pg.Client | null = null;

  constructor(config: pg.ClientConfig) {
    this.#config = config;
  }

  /** Returns the statement's rows. After an error the connection is closed. */
  async query<Row extends pg.QueryResultRow>(sql: string): Promise<Row[]> {
    try {
      if (this.#client === null) {
        this.#client = new pg.Client(this.#config).on('error', () => undefined);
        await this.#client.connect();
      }
      return (await this.#client.query<Row>(sql)).rows;
    } catch (error) {
      this.close();
      throw error;
    }
  }

  /** Makes a login or a statement in progress fail. */
  abort(): void {
    this.#client?.connection.stream.destroy();
    this.#client = null;
  }

  /** Does not wait for the server, which may be cut off. */
  close(): void {
    const client = this.#client;
    this.#client = null;
    client?.end().catch(() => undefined);
  }
}

export const READ_STYLES = ['autocommit', 'transaction', 'login'] as const;
export type ReadStyle = (typeof READ_STYLES)[number];

/** Runs a read alone, in a transaction of its own, or in a session of its own. Returns its rows. */
export async function readInStyle<Row extends pg.QueryResultRow>(
  client: ReconnectingClient,
  style: ReadStyle,
  sql: string,
): Promise<Row[]> {
  if (style === 'transaction') await client.query('begin');
  if (style === 'login') await client.query('set search_path to public');
  const rows = await client.query<Row>(sql);
  if (style === 'transaction') await client.query('commit');
  if (style === 'login') client.close();
  return rows;
}

/** Runs one statement in a session of its own, and returns its rows. */
export async function queryOnce<Row extends pg.QueryResultRow>(config: pg.ClientConfig, sql: string): Promise<Row[]> {
  const client = new ReconnectingClient(config);
  const rows = await client.query<Row>(sql);
  client.close();
  return rows;
}
