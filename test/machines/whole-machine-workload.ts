// The clients of the faults of whole machines. Each machine's proxy has a writer, `strong` readers, and clients that
// draw from one sequence in autocommit. Each member has a writer that bypasses the proxies.

import { setTimeout as sleep } from 'node:timers/promises';
import type pg from 'pg';
import { queryOnce, type ReadStyle, ReconnectingClient, readInStyle } from '../consistency/outage-clients.ts';
import { until } from '../support/wait.ts';
import type { Machines } from './machines.ts';

const PAUSE_MS = 30;
const PRIMARY_HINT = '/* understudy:primary */';
/** With more than two, the old primary hands out values beyond the first WAL record that its successor lacks. */
const DRAWERS_PER_PROXY = 4;
/** A write on a lost primary may be rolled back, or have an unknown outcome. */
const WRITE_ERRORS = ['40001', '08007'];

/** What the clients have seen. Each list describes one kind of fault. */
export interface WholeMachineViolations {
  /** Reads that miss a write which was acknowledged before they began. */
  readonly staleReads: string[];
  readonly repeatedValues: string[];
  /** Acknowledged writes that the primary lacks. */
  readonly lostWrites: string[];
  readonly unexpectedErrors: string[];
}

interface Client {
  readonly name: string;
  readonly address: string;
  readonly connection: ReconnectingClient;
  /** The number of successful steps. */
  steps: number;
  /** True until the first success after the fault of its machine has ended. */
  mayFail: boolean;
}

export class WholeMachineWorkload {
  readonly counts = { writes: 0, reads: 0, values: 0 };
  readonly #machines: Machines;
  readonly #clients: Client[] = [];
  /** The IDs of each writer's acknowledged rows, in ascending order. */
  readonly #acknowledged = new Map<string, number[]>();
  /** For each value of the sequence, the client that got it. */
  readonly #drawn = new Map<string, string>();
  #violations = createViolations();
  #excused: string | null = null;
  #isStopped = false;

  constructor(machines: Machines) {
    this.#machines = machines;
  }

  async start(): Promise<void> {
    const { proxies } = this.#machines;
    await this.#query('create sequence ids; create table writes(writer text, id int, primary key (writer, id))');
    for (const address of proxies) {
      void this.#repeat('writer', address, WRITE_ERRORS, (client, n) => this.#write(client, n));
      // It has the first commits on a new primary, before the proxies use that.
      const login = this.#machines.directLogin(address);
      void this.#repeat('direct writer', address, 'any', (client, n) => this.#writeIfPrimary(client, n), login);
      for (const style of ['autocommit', 'transaction'] as const)
        void this.#repeat(`${style} reader`, address, [], client => this.#read(client, style));
      // The other readers mostly use replicas, which follow the next primary.
      void this.#repeat('reader of the primary', address, [], client => this.#read(client, 'autocommit', PRIMARY_HINT));
      for (let i = 1; i <= DRAWERS_PER_PROXY; i++)
        void this.#repeat(`drawer ${i}`, address, WRITE_ERRORS, client => this.#draw(client));
    }
    await this.waitForProgress();
  }

  stop(): void {
    this.#isStopped = true;
    for (const { connection } of this.#clients) connection.abort();
  }

  /** Lets the clients of this machine wait and fail until `recover`. Their answers must still be right. */
  excuse(address: string): void {
    this.#excused = address;
    for (const client of this.#clients) client.mayFail ||= client.address === address;
  }

  /** Resolves when each client that is not excused has begun and finished several steps. Rejects if one hangs. */
  async waitForProgress(): Promise<void> {
    const goals = this.#clients.map(client => ({ client, steps: client.steps + 20 }));
    const listWaiting = (): string[] =>
      goals.flatMap(({ client, steps }) =>
        client.address !== this.#excused && client.steps < steps ? client.name : [],
      );
    const describe = (): string => `These wait: ${listWaiting().join(', ')}`;
    await until('progress of all clients', () => listWaiting().length === 0, 60_000, describe);
  }

  /** Waits until all clients work again, and checks the acknowledged writes. */
  async recover(): Promise<void> {
    // A client that waits for a machine that was lost would never notice.
    for (const { address, connection } of this.#clients) if (address === this.#excused) connection.abort();
    this.#excused = null;
    await this.waitForProgress();
    for (const client of this.#clients) client.mayFail = false;
    for (const [writer, ids] of this.#acknowledged) {
      const lost = await this.#query<{ id: number }>(`${PRIMARY_HINT}
        select unnest('{${ids.join()}}'::int[]) as id except select id from writes where writer = '${writer}'`);
      this.#violations.lostWrites.push(...lost.map(({ id }) => `row ${id} of the ${writer}`));
    }
  }

  /** Returns the violations since the last call. */
  takeViolations(): WholeMachineViolations {
    const violations = this.#violations;
    this.#violations = createViolations();
    return violations;
  }

  #query<Row extends object>(sql: string): Promise<Row[]> {
    return queryOnce<Row>({ connectionString: this.#machines.url() }, sql);
  }

  async #repeat(
    role: string,
    address: string,
    allowedErrors: readonly string[] | 'any',
    step: (client: Client, n: number) => Promise<void>,
    login: pg.ClientConfig = { connectionString: this.#machines.url(this.#machines.proxies.indexOf(address)) },
  ): Promise<void> {
    const connection = new ReconnectingClient(login);
    const client = { name: `${role} at ${address}`, address, connection, steps: 0, mayFail: false };
    this.#clients.push(client);
    for (let n = 1; !this.#isStopped; n++, await sleep(PAUSE_MS)) {
      try {
        await step(client, n);
        client.steps += 1;
      } catch (error) {
        const { code = '', message } = error as Error & { code?: string };
        if (!this.#isStopped && !client.mayFail && allowedErrors !== 'any' && !allowedErrors.includes(code))
          this.#violations.unexpectedErrors.push(`${client.name}: ${code} ${message}`);
      }
    }
  }

  async #writeIfPrimary(client: Client, id: number): Promise<void> {
    const rows = await client.connection.query('select where not pg_is_in_recovery()');
    if (rows.length > 0) await this.#write(client, id);
  }

  async #write({ name, connection }: Client, id: number): Promise<void> {
    await connection.query(`insert into writes values ('${name}', ${id})`);
    this.#acknowledged.getOrInsert(name, []).push(id);
    this.counts.writes += 1;
  }

  async #read({ name, connection }: Client, style: ReadStyle, hint = ''): Promise<void> {
    const expected = [...this.#acknowledged].map(([writer, ids]) => ({ writer, id: ids.at(-1) ?? 0 }));
    const newest = expected.map(({ writer }) => `(select max(id) from writes where writer = '${writer}')`);
    const [row] = await readInStyle<{ ids: (number | null)[] }>(
      connection,
      style,
      `${hint} select array[${newest}]::int[] as ids`,
    );
    this.counts.reads += 1;
    const missed = expected.find(({ id }, i) => (row!.ids[i] ?? 0) < id);
    if (missed) this.#violations.staleReads.push(`${name} misses row ${missed.id} of the ${missed.writer}`);
  }

  async #draw({ name, connection }: Client): Promise<void> {
    const { id } = (await connection.query<{ id: string }>("select nextval('ids') as id"))[0]!;
    const first = this.#drawn.get(id);
    if (first !== undefined) this.#violations.repeatedValues.push(`${id} went to ${first} and to ${name}`);
    this.#drawn.set(id, name);
    this.counts.values += 1;
  }
}

function createViolations(): WholeMachineViolations {
  return { staleReads: [], repeatedValues: [], lostWrites: [], unexpectedErrors: [] };
}
