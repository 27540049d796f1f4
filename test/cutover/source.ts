// The server that the cutover test copies: Debian's PostgreSQL, which the copy reaches through a link that can be cut.
// Nothing here blocks, because the link and the writer run in this process.

import { once } from 'node:events';
import { appendFile, mkdtemp, rm, writeFile } from 'node:fs/promises';
import { connect, createServer, type Server, type Socket } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { choosePostgresOsAccount, chownToAccount, type OsAccount } from '@understudy/os';
import pg from 'pg';
import { freePort } from '../support/free-port.ts';
import { expectSuccess, run } from '../support/program.ts';
import { DEBIAN_BIN } from '../support/requirements.ts';
import { until } from '../support/wait.ts';

/** Runs statements on one new connection, and returns the first column of the last one. */
export async function query(config: pg.ClientConfig, ...statements: string[]): Promise<unknown[]> {
  const client = new pg.Client(config).on('error', () => undefined);
  try {
    await client.connect();
    let rows: unknown[][] = [];
    for (const text of statements) ({ rows } = await client.query({ text, rowMode: 'array' }));
    return rows.map(([value]) => value);
  } finally {
    await client.end();
  }
}

export class Source {
  readonly directory: string;
  readonly port: number;
  /** The copy connects to this port. */
  readonly linkPort: number;
  readonly #account: OsAccount | null;
  readonly #link: Server = createServer(socket => this.#forward(socket));
  readonly #sockets = new Set<Socket>();
  /** The ends of the link at the source. */
  readonly #serverSockets = new Set<Socket>();
  #linkState: 'cut' | 'silent' | 'up' = 'up';
  /** Called with what the copy sends, before the source gets it. */
  onRequest: ((text: string) => void) | null = null;
  #data: string;

  private constructor(directory: string, port: number, account: OsAccount | null) {
    this.directory = directory;
    this.port = port;
    this.linkPort = port + 1;
    this.#account = account;
    this.#data = join(directory, 'data');
  }

  static async prepare(): Promise<Source> {
    const [directory, account] = [await mkdtemp(join(tmpdir(), 'understudy-source-')), await choosePostgresOsAccount()];
    await chownToAccount(account, directory);
    return new Source(directory, await freePort(), account);
  }

  async create(): Promise<void> {
    await this.#run('initdb', '-D', this.#data, '-U', 'postgres', '--no-sync', '--locale=C', '--encoding=UTF8');
    const settings = `port = ${this.port}\nlisten_addresses = '127.0.0.1'\nunix_socket_directories = '${this.directory}'
      wal_level = logical\nwal_keep_size = 256MB\nshared_buffers = 16MB\nfsync = off\n`;
    await appendFile(join(this.#data, 'postgresql.conf'), settings);
    await this.#writeHba(null);
    await this.start();
    await once(this.#link.listen(this.linkPort, '127.0.0.1'), 'listening');
  }

  /** Runs statements as the operator, whom no fault locks out. */
  sql(database: string, ...statements: string[]): Promise<unknown[]> {
    const options = '-c default_transaction_read_only=off';
    return query({ host: this.directory, port: this.port, user: 'postgres', database, options }, ...statements);
  }

  start(): Promise<void> {
    return this.#run('pg_ctl', 'start', '-D', this.#data, '-l', join(this.directory, 'log'));
  }

  stop(mode: 'fast' | 'immediate'): Promise<void> {
    return this.#run('pg_ctl', 'stop', '-D', this.#data, '-m', mode);
  }

  /** Returns when new sessions get the configuration that the files now hold. */
  async reload(): Promise<void> {
    const loadTime = 'select pg_conf_load_time()::text';
    const [before] = await this.sql('postgres', 'set timezone = utc', loadTime);
    await this.sql('postgres', 'select pg_reload_conf()');
    await until('the reload', async () => (await this.sql('postgres', 'set timezone = utc', loadTime))[0] !== before);
  }

  async configure(line: string): Promise<void> {
    await appendFile(join(this.#data, 'postgresql.conf'), `${line}\n`);
    await this.reload();
  }

  /** Makes pg_hba.conf admit all roles except those in a comma-separated list. */
  async reject(role: string | null): Promise<void> {
    await this.#writeHba(role);
    await this.reload();
  }

  /** A silent link neither answers nor closes a connection, as if it dropped all packets. */
  setLink(state: 'cut' | 'silent' | 'up'): void {
    const wasUp = this.#linkState === 'up';
    this.#linkState = state;
    if (state === 'silent') for (const socket of this.#serverSockets) socket.unpipe().destroy();
    else if (state === 'cut' || !wasUp) for (const socket of this.#sockets) socket.destroy();
  }

  /**
   * Replaces the primary with a replica at the same address. With `whileLagging`, the replica lacks what is written
   * during that call. Otherwise it gets all WAL, as from an archive.
   */
  async failOver(whileLagging: (() => Promise<void>) | null): Promise<void> {
    const [old, replica] = [this.#data, `${this.#data}+`];
    const login = ['-h', this.directory, '-p', String(this.port), '-U', 'postgres'];
    await this.#run('pg_basebackup', ...login, '-D', replica, '--checkpoint=fast', '--no-sync');
    // The backup ends with a WAL segment, but a replica usually stops within one.
    await this.sql('postgres', 'checkpoint');
    if (whileLagging === null) await this.stop('immediate');
    expectSuccess(await run('cp', ['-a', join(old, 'pg_wal'), replica]));
    await whileLagging?.().then(() => this.stop('immediate'));
    await writeFile(join(replica, 'standby.signal'), '');
    await chownToAccount(this.#account, join(replica, 'standby.signal'));
    this.#data = replica;
    await this.start();
    await this.#run('pg_ctl', 'promote', '-D', replica);
    await rm(old, { recursive: true });
  }

  /** Stops the server and the link, and leaves the files. */
  async close(): Promise<void> {
    this.setLink('cut');
    this.#link.close();
    await this.stop('immediate').catch(() => undefined);
  }

  #forward(client: Socket): void {
    if (this.#linkState === 'cut') return void client.destroy();
    if (this.#linkState === 'silent') return void this.#sockets.add(client.on('error', () => undefined));
    const server = connect(this.port, '127.0.0.1');
    this.#serverSockets.add(server.on('close', () => this.#serverSockets.delete(server)));
    client.on('data', chunk => this.onRequest?.(chunk.toString('latin1')));
    for (const [from, to] of [
      [client, server],
      [server, client],
    ] as const) {
      this.#sockets.add(from.setNoDelay());
      from
        .on('error', () => this.#linkState === 'silent' || to.destroy())
        .on('close', () => this.#sockets.delete(from));
      from.pipe(to);
    }
  }

  #writeHba(rejected: string | null): Promise<void> {
    const rules = [
      'local all,replication all trust',
      ...(rejected === null ? [] : [`host all,replication ${rejected} 127.0.0.1/32 reject`]),
      'host all,replication all 127.0.0.1/32 scram-sha-256',
    ];
    return writeFile(join(this.#data, 'pg_hba.conf'), `${rules.join('\n')}\n`);
  }

  async #run(program: string, ...args: string[]): Promise<void> {
    expectSuccess(await run(join(DEBIAN_BIN, program), args, { account: this.#account, cwd: '/' }));
  }
}
