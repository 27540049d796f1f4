// The client that writes continuously during a failover benchmark, to measure the outage and detect lost commits.

import type pg from 'pg';

const RETRY_MS = 10;
/** A client that gets no response for this long drops its connection and opens another. */
const RESPONSE_TIMEOUT_MS = 1000;

/** One acknowledged row. */
interface AcknowledgedRow {
  readonly n: number;
  /** When the row was acknowledged (wall clock). */
  readonly atMs: number;
}

export const CREATE_OUTAGE_TABLE = 'create table if not exists outage(writer int, n int)';

/**
 * Inserts rows one commit at a time and records when each is acknowledged. It reconnects when its connection fails or
 * times out, so the longest gap between acknowledgements is the time without a writable primary.
 */
export class OutageWriter {
  readonly acknowledged: AcknowledgedRow[] = [];
  /** Error counts by SQLSTATE, or under `lost` for a lost connection. */
  readonly errors = new Map<string, number>();
  readonly #id: number;
  readonly #connect: () => Promise<pg.Client>;
  readonly #responseTimeoutMs: number | null;
  #stopped = false;
  #done: Promise<void> | null = null;

  /** @param keepsConnection If true, the writer never times out and never reconnects. */
  constructor(id: number, connect: () => Promise<pg.Client>, keepsConnection = false) {
    this.#id = id;
    this.#connect = connect;
    this.#responseTimeoutMs = keepsConnection ? null : RESPONSE_TIMEOUT_MS;
  }

  start(): void {
    this.#done = this.#run();
  }

  /** Stops writing without waiting for an unresponsive connection. */
  async stop(): Promise<void> {
    this.#stopped = true;
    this.#stop();
    await this.#done;
  }

  #stop: () => void = () => undefined;

  /** Returns the longest gap between two acknowledgements that ends at or after `atMs`, and when it ended. */
  outage(atMs: number): { readonly ms: number; readonly writableAtMs: number } {
    let worst = { ms: 0, writableAtMs: atMs };
    for (let i = 1; i < this.acknowledged.length; i++) {
      const [last, next] = [this.acknowledged[i - 1]!, this.acknowledged[i]!];
      if (next.atMs >= atMs && next.atMs - last.atMs > worst.ms)
        worst = { ms: next.atMs - last.atMs, writableAtMs: next.atMs };
    }
    return worst;
  }

  /** Counts the acknowledged rows that are missing from the table. */
  async lost(client: pg.Client): Promise<number> {
    const { rows } = await client.query<{ n: number }>(
      '/* understudy:primary */ select n from outage where writer = $1',
      [this.#id],
    );
    const storedRows = new Set(rows.map(row => row.n));
    return this.acknowledged.filter(({ n }) => !storedRows.has(n)).length;
  }

  async #run(): Promise<void> {
    let client: pg.Client | null = null;
    const stopped = new Promise<'stopped'>(resolve => {
      this.#stop = () => resolve('stopped');
    });
    for (let n = 1; !this.#stopped; n++) {
      try {
        client ??= await this.#connect();
        const result = await Promise.race([
          client.query('insert into outage values ($1, $2)', [this.#id, n]),
          timeoutAfter(this.#responseTimeoutMs),
          stopped,
        ]);
        if (result === 'stopped') break;
        if (result === 'silent') throw new Error('silent');
        this.acknowledged.push({ n, atMs: Date.now() });
      } catch (error) {
        const code = (error as { code?: string }).code ?? 'lost';
        this.errors.set(code, (this.errors.get(code) ?? 0) + 1);
        destroyConnection(client);
        client = null;
        if (this.#responseTimeoutMs === null) return;
        await new Promise(resolve => setTimeout(resolve, RETRY_MS));
      }
    }
    destroyConnection(client);
  }
}

function timeoutAfter(ms: number | null): Promise<'silent'> {
  return new Promise(resolve => {
    if (ms !== null) setTimeout(() => resolve('silent'), ms).unref();
  });
}

/** Destroys the socket instead of closing it gracefully, which would hang on a stopped server. */
function destroyConnection(client: pg.Client | null): void {
  if (client === null) return;
  const { stream } = (client as unknown as { connection: { stream: { destroy(): void } } }).connection;
  stream.destroy();
}
