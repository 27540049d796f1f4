// Sets up PostgreSQL servers with Debian's own tools and without Understudy, as the starting point of import tests.

import { spawnSync } from 'node:child_process';
import { chmodSync, chownSync, mkdirSync, mkdtempSync, readFileSync, renameSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import { choosePostgresOsAccount, type OsAccount } from '@understudy/os';
import pg from 'pg';
import { freePort } from './free-port.ts';
import { DEBIAN_BIN } from './requirements.ts';

export const PASSWORD = 'chosen by the operator';

/** A server set up the way a DBA would: with initdb or pg_basebackup, edited configuration files, and pg_ctl. */
export interface UnmanagedServer {
  readonly name: string;
  readonly port: number;
  readonly data: string;
  /**
   * The directory with postgresql.conf and pg_hba.conf. It is separate from the data directory in Debian's layout, and
   * the same otherwise.
   */
  readonly config: string;
}

const HBA = `local all postgres peer
host  shop app 127.0.0.1/32 scram-sha-256
host  shop legacy 127.0.0.1/32 md5
host  replication copier 127.0.0.1/32 scram-sha-256
`;

/** A primary with streaming replicas that Understudy does not manage. */
export class UnmanagedCluster {
  readonly directory: string;
  readonly #account: OsAccount | null;

  private constructor(account: OsAccount | null) {
    this.directory = mkdtempSync(join(tmpdir(), 'understudy-plain-'));
    this.#account = account;
    chmodSync(this.directory, 0o755);
  }

  static async prepare(): Promise<UnmanagedCluster> {
    return new UnmanagedCluster(await choosePostgresOsAccount());
  }

  async primary(name: string, layout: 'debian' | 'plain' = 'debian'): Promise<UnmanagedServer> {
    const server = await this.#allocate(name, layout);
    this.#run(
      'initdb',
      '-D',
      server.data,
      '-U',
      'postgres',
      '--auth=peer',
      '--no-instructions',
      '--no-sync',
      '--locale=C',
      '--encoding=UTF8',
    );
    this.#configure(server, 'synchronous_commit = on\nshared_buffers = 32MB\nmax_connections = 60\n');
    this.start(server);
    await this.asSuperuser(server, async client => {
      await client.query(`create role copier login replication password '${PASSWORD}'`);
      await client.query(`create role app login password '${PASSWORD}'`);
      await client.query(`set password_encryption = 'md5'`);
      await client.query(`create role legacy login password '${PASSWORD}'`);
      await client.query('create database shop owner app');
    });
    return server;
  }

  start({ data, config, port }: UnmanagedServer, extraOptions = ''): void {
    const options = `-c config_file=${join(config, 'postgresql.conf')} -p ${port} ${extraOptions}`;
    this.#run('pg_ctl', 'start', '-w', '-D', data, '-o', options, '-l', `${data}.log`);
  }

  stop({ data }: UnmanagedServer, mode: 'fast' | 'immediate' = 'fast'): void {
    this.#run('pg_ctl', 'stop', '-w', '-m', mode, '-D', data);
  }

  /** Connects with peer authentication, as the operating system user postgres. */
  async asSuperuser<T>({ config, port }: UnmanagedServer, use: (client: pg.Client) => Promise<T>): Promise<T> {
    const gid = process.getegid!();
    const client = new pg.Client({ host: dirname(config), port, user: 'postgres', database: 'postgres' });
    if (this.#account) {
      process.setegid!(this.#account.gid);
      process.seteuid!(this.#account.uid);
    }
    // connect(2) is called before this returns, and the kernel records the caller's credentials at that point.
    const connected = client.connect();
    if (this.#account) {
      process.seteuid!(0);
      process.setegid!(gid);
    }
    try {
      await connected;
      return await use(client);
    } finally {
      await client.end().catch(() => undefined);
    }
  }

  pid({ data }: UnmanagedServer): number {
    return Number(readFileSync(join(data, 'postmaster.pid'), 'utf8').split('\n')[0]);
  }

  remove(): void {
    rmSync(this.directory, { recursive: true, force: true });
  }

  async #allocate(name: string, layout: 'debian' | 'plain'): Promise<UnmanagedServer> {
    const home = join(this.directory, name);
    const data = join(home, 'data');
    const config = layout === 'debian' ? join(home, 'etc') : data;
    mkdirSync(home);
    this.#chown(home);
    return { name, port: await freePort(), data, config };
  }

  #configure({ data, config }: UnmanagedServer, settings: string): void {
    const isSeparate = config !== data;
    if (isSeparate) {
      mkdirSync(config);
      this.#chown(config);
      rmSync(join(data, 'pg_hba.conf'), { force: true });
    }
    const files = isSeparate
      ? `data_directory = '${data}'\nhba_file = '${config}/pg_hba.conf'\nident_file = '${config}/pg_ident.conf'\n`
      : '';
    const common = `listen_addresses = 'localhost, 127.0.0.1'\nunix_socket_directories = '${dirname(config)}'\nwal_level = replica\n`;
    this.#write(join(config, 'postgresql.conf'), `${files}${common}${settings}`);
    this.#write(join(config, 'pg_hba.conf'), HBA);
    this.#write(join(config, 'pg_ident.conf'), '');
    if (isSeparate) rmSync(join(data, 'postgresql.conf'), { force: true });
  }

  #write(path: string, text: string): void {
    writeFileSync(`${path}.new`, text, { mode: 0o640 });
    this.#chown(`${path}.new`);
    renameSync(`${path}.new`, path);
  }

  #chown(path: string): void {
    if (this.#account) chownSync(path, this.#account.uid, this.#account.gid);
  }

  #run(program: string, ...args: string[]): void {
    const credentials = this.#account ? { uid: this.#account.uid, gid: this.#account.gid } : {};
    const result = spawnSync(join(DEBIAN_BIN, program), args, {
      ...credentials,
      cwd: '/',
      encoding: 'utf8',
      stdio: ['ignore', 'ignore', 'pipe'],
    });
    if (result.status !== 0) throw new Error(`${program} ended with ${result.status}: ${result.stderr}`);
  }
}
