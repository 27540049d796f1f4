// Applies files to a test cluster, and tries what a role can do by logging in as that role.

import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import pg from 'pg';
import { expect } from 'vitest';
import type { ApplyResult } from '../../../packages/server/src/api/types.ts';
import type { TestCluster } from '../../support/cluster.ts';
import type { ProcessResult } from '../../support/program.ts';

export const quote: (name: string) => string = pg.escapeIdentifier;

export interface Login {
  readonly user?: string;
  readonly password?: string;
  readonly database?: string;
}

/** Each role's password is in a file. Unless a test changes that, it is this one. */
export const PASSWORD = "first'\\pässword";

export class Applier {
  readonly cluster: TestCluster;

  constructor(cluster: TestCluster) {
    this.cluster = cluster;
    this.write('password', `${PASSWORD}\n`);
  }

  write(name: string, content: string | Buffer): void {
    writeFileSync(join(this.cluster.parent, name), content);
  }

  run(content: string | Buffer | object, ...options: string[]): Promise<ProcessResult> {
    this.write(
      'database.yaml',
      typeof content === 'string' || Buffer.isBuffer(content) ? content : JSON.stringify(content),
    );
    return this.cluster.command('apply', 'database.yaml', ...options);
  }

  /** Fails the test unless the command succeeds. */
  async apply(content: string | Buffer | object, ...options: string[]): Promise<ApplyResult> {
    const { code, stdout, stderr } = await this.run(content, '--json', ...options);
    expect(code, stdout + stderr).toBe(0);
    return JSON.parse(stdout);
  }

  /** Without a user, the login is the superuser's. */
  async connect({ user, password = PASSWORD, database = 'postgres' }: Login = {}): Promise<pg.Client> {
    const url = new URL(this.cluster.url);
    const login = user ? { user, password } : { user: url.username, password: decodeURIComponent(url.password) };
    const client = new pg.Client({ host: url.hostname, port: Number(url.port), database, ...login });
    await client.on('error', () => undefined).connect();
    return client;
  }

  /** Resolves to the rows of the last statement. */
  async query(login: Login, sql: string): Promise<Record<string, unknown>[]> {
    const client = await this.connect(login);
    return await client
      .query(sql)
      .then(result => [result].flat().at(-1)!.rows)
      .finally(() => client.end());
  }

  /** Resolves to `ok`, or to the SQLSTATE with which the login or the statement is refused. */
  attempt(login: Login, sql = 'SELECT'): Promise<string> {
    return this.query(login, sql).then(
      () => 'ok',
      ({ code }) => code,
    );
  }
}
