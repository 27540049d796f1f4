// A plain PostgreSQL server beside the cluster. It publishes one table to the cluster, and subscribes to another.

import { type ChildProcess, execFile, spawn } from 'node:child_process';
import { once } from 'node:events';
import { closeSync, mkdirSync, openSync } from 'node:fs';
import { promisify } from 'node:util';
import { chownToAccount } from '@understudy/os';
import type pg from 'pg';
import type { PostgresInstallation } from '../../packages/server/src/provision/binaries.ts';
import { freePort } from '../support/free-port.ts';
import { until } from '../support/wait.ts';
import { LOGIN, openPool } from './sql.ts';

const SETTINGS = [
  'wal_level=logical',
  'listen_addresses=127.0.0.1',
  'unix_socket_directories=',
  'shared_buffers=16MB',
  'fsync=off',
  // The subscriber connects again, and confirms what it has, sooner than by default.
  'wal_retrieve_retry_interval=200ms',
  'wal_receiver_status_interval=1s',
];

export class OutsideServer {
  readonly port: number;
  readonly pool: pg.Pool;
  readonly #postmaster: ChildProcess;

  private constructor(port: number, postmaster: ChildProcess) {
    this.port = port;
    this.pool = openPool(port);
    this.#postmaster = postmaster;
  }

  /** Creates and starts a server in `directory`, with its log in `directory`.log. */
  static async start(directory: string, { provider, account }: PostgresInstallation): Promise<OutsideServer> {
    mkdirSync(directory, { mode: 0o700 });
    await chownToAccount(account, directory);
    const options = { cwd: directory, ...(account && { uid: account.uid, gid: account.gid }) };
    const initdbArgs = ['-U', LOGIN.user, '--auth=trust', '--no-sync', '--locale=C', '--encoding=UTF8'];
    await promisify(execFile)(provider.initdb, ['-D', directory, ...initdbArgs], options);
    const port = await freePort();
    const log = openSync(`${directory}.log`, 'a');
    const args = ['-D', directory, '-p', String(port), ...SETTINGS.flatMap(setting => ['-c', setting])];
    const server = new OutsideServer(port, spawn(provider.postgres, args, { ...options, stdio: ['ignore', log, log] }));
    closeSync(log);
    await until('the start of the outside server', () => server.pool.query('select').catch(() => null));
    return server;
  }

  async stop(): Promise<void> {
    if (this.#postmaster.kill('SIGQUIT')) await once(this.#postmaster, 'exit');
    await this.pool.end();
  }
}
