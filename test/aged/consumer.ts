// A change data capture consumer: reads a logical slot with pgoutput, and connects to the router again whenever its
// connection ends.

import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { setTimeout as sleep } from 'node:timers/promises';
import pg from 'pg';
import { formatConninfo, LOGIN } from './sql.ts';

export const CONSUMER_SLOT = 'consumer';
export const PUBLICATION = 'ledger';

const RETRY_MS = 200;

/** The program that reads the slot. `pg` is a replication connection of that driver, and needs nothing installed. */
export type ConsumerKind = 'pg_recvlogical' | 'pg';

export class Consumer {
  /** The IDs of the rows received. A row may arrive twice after a failover, as it may after a crash. */
  received = new Set<number>();
  lastError = '';
  readonly #kind: ConsumerKind;
  readonly #port: number;
  #abort = new AbortController();
  #loop: Promise<void> | null = null;

  constructor(kind: ConsumerKind, port: number) {
    this.#kind = kind;
    this.#port = port;
  }

  /** `initialRows` are the rows that were committed before the slot was created. */
  start(initialRows: Iterable<number>): void {
    this.received = new Set(initialRows);
    this.#abort = new AbortController();
    this.#loop = this.#run(this.#abort.signal);
  }

  async stop(): Promise<void> {
    this.#abort.abort();
    await this.#loop;
  }

  async #run(signal: AbortSignal): Promise<void> {
    while (!signal.aborted) {
      try {
        await (this.#kind === 'pg' ? this.#streamWithDriver(signal) : this.#streamWithProgram(signal));
      } catch (error) {
        this.lastError = (error as Error).message;
      }
      if (!signal.aborted) await sleep(RETRY_MS);
    }
  }

  /** pgoutput sends values as text, so the rows can be found without parsing its messages. */
  #receive(text: string): void {
    for (const [, id] of text.matchAll(/<row (-?\d+)>/g)) this.received.add(Number(id));
  }

  async #streamWithProgram(signal: AbortSignal): Promise<void> {
    const args = `--start --no-loop -S ${CONSUMER_SLOT} -f - -s 1 -F 1 -o proto_version=1 -o publication_names=${PUBLICATION}`;
    const child = spawn('pg_recvlogical', ['-d', formatConninfo(this.#port), ...args.split(' ')], {
      signal,
      killSignal: 'SIGKILL',
    });
    let incompleteLine = '';
    child.stdout.setEncoding('latin1').on('data', (chunk: string) => {
      const text = incompleteLine + chunk;
      this.#receive(text);
      incompleteLine = text.slice(text.lastIndexOf('\n') + 1);
    });
    child.stderr.on('data', chunk => (this.lastError = String(chunk).trim()));
    await once(child, 'close');
  }

  /** The messages are described under "Streaming Replication Protocol" in PostgreSQL's manual. */
  async #streamWithDriver(signal: AbortSignal): Promise<void> {
    const client = new pg.Client({ ...LOGIN, port: this.#port, replication: 'database' } as pg.ClientConfig);
    const connection = client.connection as pg.Connection & { sendCopyFromChunk(chunk: Buffer): void };
    const close = (): void => void connection.stream.destroy();
    client.on('error', () => undefined);
    signal.addEventListener('abort', close);
    connection.on('copyData', ({ chunk }: { chunk: Buffer }) => {
      if (chunk.toString('latin1', 0, 1) === 'w') return this.#receive(chunk.toString('latin1'));
      // A keepalive's position is confirmed as written, flushed and applied.
      const lsn = chunk.subarray(1, 9);
      connection.sendCopyFromChunk(Buffer.concat([Buffer.from('r'), lsn, lsn, lsn, Buffer.alloc(9)]));
    });
    try {
      signal.throwIfAborted();
      await client.connect();
      const options = `proto_version '1', publication_names '${PUBLICATION}'`;
      await client.query(`START_REPLICATION SLOT ${CONSUMER_SLOT} LOGICAL 0/0 (${options})`);
    } finally {
      signal.removeEventListener('abort', close);
      close();
    }
  }
}
