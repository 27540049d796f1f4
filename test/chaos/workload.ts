// The list-append workload, whose recorded history the checker verifies.

import pg from 'pg';
import { acknowledgeFailedWrite } from '../support/ledger.ts';
import { until } from '../support/wait.ts';
import type { Append, AppendOutcome, ListRead } from './checker.ts';

/** The number of lists that are appended to at the same time. */
const KEYS = 8;
/**
 * After this many appends, a writer moves on to new lists. Every read records the whole list, so long lists would
 * exhaust memory in a long run.
 */
const ERA_APPENDS = 1000;
const ERAS = 1000;

export interface WorkloadSize {
  readonly writers: number;
  readonly readers: number;
  /**
   * Writers that bypass the router. They connect to the primary directly, and look for a new one only after an error.
   */
  readonly direct: number;
}

/**
 * Appends to lists through the cluster's endpoint and reads whole lists on other connections, recording every
 * operation.
 */
export class Workload {
  readonly appends: Append[] = [];
  readonly reads: ListRead[] = [];
  /** Errors that no client should ever see, as SQLSTATE and message. */
  readonly unexpectedErrors: string[] = [];
  readonly #createClient: () => pg.Client;
  readonly #think: (() => Promise<void>) | undefined;
  /** The number of statements that each writer and reader has begun. It goes on after a stop and a start. */
  readonly #counts = new Map<string, number>();
  readonly #primaryUrl: () => Promise<string>;
  readonly #running: Promise<void>[] = [];
  #stopped = false;
  /** The first key of the lists that the fastest writer is using. Readers read those lists. */
  #firstKey = 0;

  /** `think` runs after each statement. Without it, the writers never pause. */
  constructor(target: string | (() => pg.Client), primaryUrl: () => Promise<string>, think?: () => Promise<void>) {
    this.#createClient = typeof target === 'string' ? () => new pg.Client(target) : target;
    this.#think = think;
    this.#primaryUrl = primaryUrl;
  }

  async prepare(): Promise<void> {
    const client = await this.#connect();
    await client.query('create table lists(key int primary key, items text[] not null)');
    await client.query(`insert into lists select k, '{}' from generate_series(0, ${KEYS * ERAS - 1}) k`);
    await client.end();
  }

  start({ writers, readers, direct }: WorkloadSize): void {
    this.#stopped = false;
    for (let id = 1; id <= writers; id++) this.#running.push(this.#write(id));
    for (let id = 1; id <= readers; id++) this.#running.push(this.#read(id));
    for (let id = writers + 1; id <= writers + direct; id++) this.#running.push(this.#writeDirectly(id));
  }

  async stop(): Promise<void> {
    this.#stopped = true;
    await Promise.all(this.#running);
  }

  /** Waits until each session has finished a statement that began after the call. */
  async whenAllSessionsProgress(): Promise<void> {
    const before = [...this.#counts];
    const listStuck = () => before.filter(([name, count]) => this.#counts.get(name)! < count + 2).map(([name]) => name);
    await until(
      'progress of all sessions',
      () => listStuck().length === 0,
      undefined,
      () => listStuck().join(),
    );
  }

  #count(session: string): number {
    return this.#counts.set(session, (this.#counts.get(session) ?? 0) + 1).get(session)!;
  }

  async #connect(): Promise<pg.Client> {
    const client = this.#createClient();
    client.on('error', error => this.unexpectedErrors.push(`connection lost: ${error.message}`));
    await client.connect();
    return client;
  }

  async #write(writer: number): Promise<void> {
    let client = await this.#connect();
    let isLost = false;
    client.on('error', () => (isLost = true));
    while (!this.#stopped) {
      const n = this.#count(`writer ${writer}`);
      // A lost connection has already been recorded as a surprise. Reconnect, so that the writer does not spin on
      // errors.
      if (isLost) {
        isLost = false;
        client = await this.#connect();
        client.on('error', () => (isLost = true));
      }
      const [key, item, sentAtMs] = [this.#keyFor(writer, n), `${writer}:${n}`, performance.now()];
      const outcome = await client.query('update lists set items = items || $1::text where key = $2', [item, key]).then(
        () => 'acknowledged' as const,
        (error: Error & { code?: string }) => this.#classifyError(error),
      );
      this.appends.push({ key, item, sentAtMs, endedAtMs: performance.now(), outcome });
      if (outcome !== 'acknowledged') await acknowledgeFailedWrite(client);
      await this.#think?.();
    }
    await client.end();
  }

  /** For a direct writer, any error means an unknown outcome, but acknowledged commits must still survive. */
  async #writeDirectly(writer: number): Promise<void> {
    let client: pg.Client | null = null;
    for (let n = 1; !this.#stopped; n++) {
      const [key, item, sentAtMs] = [this.#keyFor(writer, n), `${writer}:${n}`, performance.now()];
      try {
        client ??= await connectDirectly(await this.#primaryUrl());
        await client.query('update lists set items = items || $1::text where key = $2', [item, key]);
        this.appends.push({ key, item, sentAtMs, endedAtMs: performance.now(), outcome: 'acknowledged' });
      } catch {
        this.appends.push({ key, item, sentAtMs, endedAtMs: performance.now(), outcome: 'unknown' });
        client?.end().catch(() => undefined);
        client = null;
      }
      await new Promise(resolve => setTimeout(resolve, 20));
    }
    await client?.end().catch(() => undefined);
  }

  #keyFor(writer: number, n: number): number {
    const firstKey = KEYS * (Math.floor(n / ERA_APPENDS) % ERAS);
    this.#firstKey = Math.max(this.#firstKey, firstKey);
    return firstKey + ((writer + n) % KEYS);
  }

  #classifyError(error: Error & { code?: string; severity?: string }): AppendOutcome {
    if (error.severity === 'FATAL') this.unexpectedErrors.push(`session closed: ${error.message}`);
    // A full disk is one of the faults, and the statement that hit it had no effect.
    if (error.code === '40001' || error.code === '53100') return 'rolled-back';
    if (error.code !== '08007') this.unexpectedErrors.push(`${error.code ?? 'no code'} ${error.message}`);
    return 'unknown';
  }

  async #read(reader: number): Promise<void> {
    const client = await this.#connect();
    while (!this.#stopped) {
      const n = reader + this.#count(`reader ${reader}`);
      const [key, sentAtMs] = [this.#firstKey + (n % KEYS), performance.now()];
      try {
        const { rows } = await client.query<{ items: string[] }>('select items from lists where key = $1', [key]);
        this.reads.push({ key, sentAtMs, items: rows[0]!.items });
      } catch (error) {
        const { code, message } = error as Error & { code?: string };
        // Once rows have started to arrive, the router cannot retry the read transparently.
        if (code !== '40001' || !message.includes('while it sent the rows'))
          this.unexpectedErrors.push(`read: ${code ?? 'no code'} ${message}`);
      }
      await (this.#think?.() ?? new Promise(resolve => setTimeout(resolve, 20)));
    }
    await client.end();
  }
}

/** Sets client-side timeouts, because a stopped server never responds. */
async function connectDirectly(connectionString: string): Promise<pg.Client> {
  const client = new pg.Client({ connectionString, connectionTimeoutMillis: 1000, query_timeout: 5000 });
  client.on('error', () => undefined);
  await client.connect();
  return client;
}
