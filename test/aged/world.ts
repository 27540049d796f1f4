// Everything that one run of the aged-cluster test consists of: the cluster, its clients, and the model of what they
// must contain. The cluster is used only through its command line, its HTTP API and SQL.
//
// The table `ledger` is written through the router, and read by the consumer and by the outside server's subscription.
// The table `inbound` is written on the outside server, and the cluster subscribes to it.

import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import type pg from 'pg';
import { stringify } from 'yaml';
import type { Settings } from '../../packages/core/src/cluster/index.ts';
import type { StatusDocument } from '../../packages/server/src/api/types.ts';
import type { PostgresInstallation } from '../../packages/server/src/provision/binaries.ts';
import { primaryOf, type TestCluster } from '../support/cluster.ts';
import { expectSuccess } from '../support/program.ts';
import { RELAXED_TIMEOUTS } from '../support/relaxed-timeouts.ts';
import { until } from '../support/wait.ts';
import { CONSUMER_SLOT, Consumer, type ConsumerKind, PUBLICATION } from './consumer.ts';
import type { OutsideServer } from './outside-server.ts';
import { execute, formatConninfo, LOGIN, openPool, selectColumn } from './sql.ts';
import { INITIAL_REPLICAS } from './steps.ts';
import { Writer } from './writer.ts';

export const SUBSCRIBER_SLOT = 'subscriber';
export const LOGICAL_SLOTS: readonly string[] = [CONSUMER_SLOT, SUBSCRIBER_SLOT];

const TABLES = ['ledger', 'inbound'].map(name => `create table ${name} (id int primary key, label text)`);

export interface WorldOptions {
  /** The `understudy` command under test. */
  readonly bin: string;
  readonly provider: Settings['provider'];
  readonly installation: PostgresInstallation;
  readonly consumer: ConsumerKind;
  /** Whether the outside subscriber asks for a failover slot, where PostgreSQL has them. */
  readonly usesFailoverSlot: boolean;
}

/** The contents of the tables at a time when nothing was being written. */
export interface Snapshot {
  /** In ISO 8601. */
  readonly time: string;
  readonly ledger: ReadonlySet<number>;
  readonly inbound: ReadonlySet<number>;
  /** The rows of `ledger` with higher IDs were written later. */
  readonly lastLedgerId: number;
}

export class World {
  readonly options: WorldOptions;
  readonly cluster: TestCluster;
  /** Provides the directory and ports of forks and test restores. */
  readonly copy: TestCluster;
  readonly outside: OutsideServer;
  readonly router: pg.Pool;
  readonly ledger: Writer;
  readonly inbound: Writer;
  readonly consumer: Consumer;
  /** One for each step so far. Each can be restored, even if an earlier restore has abandoned its timeline. */
  readonly snapshots: Snapshot[] = [];
  replicas: number = INITIAL_REPLICAS;
  readonly #pools = new Map<number, pg.Pool>();

  constructor(options: WorldOptions, cluster: TestCluster, copy: TestCluster, outside: OutsideServer) {
    this.options = options;
    this.cluster = cluster;
    this.copy = copy;
    this.outside = outside;
    this.router = this.pool(cluster.port);
    this.ledger = new Writer(this.router, 'ledger');
    this.inbound = new Writer(outside.pool, 'inbound');
    this.consumer = new Consumer(options.consumer, cluster.port);
  }

  get major(): number {
    return this.options.installation.provider.version.major;
  }

  get archive(): string {
    return join(this.cluster.parent, 'archive');
  }

  /** Creates the cluster, the tables and all replication. The writers are not started. */
  async create(): Promise<void> {
    const { cluster, copy, options } = this;
    const settings = { failover: RELAXED_TIMEOUTS, postgres: { shared_buffers: '16MB', max_connections: '50' } };
    const binaries = { provider: options.provider, postgresMajor: this.major };
    cluster.bin = options.bin;
    copy.bin = options.bin;
    // The cluster gets its binaries from flags, once. Restores and forks must remember them.
    writeFileSync(join(cluster.parent, 'understudy.yaml'), stringify(settings));
    writeFileSync(join(copy.parent, 'understudy.yaml'), stringify({ ...settings, ...binaries }));
    const flags = ['--provider', options.provider, '--postgres', String(this.major), '--backups-to', this.archive];
    expectSuccess(await cluster.up('--replicas', String(INITIAL_REPLICAS), ...flags));
    const owner = cluster.pool(1);
    await execute(owner, `create role ${LOGIN.user} superuser login password '${LOGIN.password}'`);
    await owner.end();
    await execute(
      this.router,
      ...TABLES,
      'create table churn with (autovacuum_enabled = off) as select generate_series(1, 20) as n',
      `create publication ${PUBLICATION} for table ledger`,
    );
    await execute(this.outside.pool, ...TABLES, 'create publication inbound for table inbound');
    await cluster.waitForStatus('a base backup', ({ archive }) => (archive?.backups ?? 0) > 0);
    await this.subscribeToOutside();
    for (const slot of LOGICAL_SLOTS) await this.resynchronize(slot);
  }

  /** Returns the pool for the server or router at this port. */
  pool(port: number): pg.Pool {
    if (!this.#pools.has(port)) this.#pools.set(port, openPool(port));
    return this.#pools.get(port)!;
  }

  primaryPool(status: StatusDocument): pg.Pool {
    return this.pool(primaryOf(status).port);
  }

  /** Subscribes the cluster to the outside server anew, with a fresh copy of the table. */
  async subscribeToOutside(): Promise<void> {
    const primary = this.primaryPool(await this.cluster.status());
    await dropSubscription(primary, 'inbound');
    await dropSlot(this.outside.pool, 'inbound');
    const publisher = formatConninfo(this.outside.port);
    await execute(
      primary,
      'truncate inbound',
      `create subscription inbound connection '${publisher}' publication inbound`,
    );
    await waitForInitialCopy(primary);
  }

  /** Creates one of the cluster's logical slots anew, and gives its reader a fresh copy. `ledger` must be stopped. */
  async resynchronize(slot: string): Promise<void> {
    const primary = this.primaryPool(await this.cluster.status());
    if (slot === CONSUMER_SLOT) {
      await this.consumer.stop();
      await dropSlot(primary, slot);
      await primary.query(`select pg_create_logical_replication_slot($1, 'pgoutput')`, [slot]);
      return this.consumer.start(await selectColumn<number>(primary, 'select id from ledger'));
    }
    await dropSubscription(this.outside.pool, slot);
    await dropSlot(primary, slot);
    const publisher = formatConninfo(this.cluster.port);
    const failover = this.options.usesFailoverSlot && this.major >= 17 ? 'with (failover)' : '';
    await execute(
      this.outside.pool,
      'truncate ledger',
      `create subscription ${slot} connection '${publisher}' publication ${PUBLICATION} ${failover}`,
    );
    await waitForInitialCopy(this.outside.pool);
  }

  /** Stops all clients and servers. The directories stay. */
  async stop(): Promise<void> {
    const stopping = [this.ledger, this.inbound, this.consumer].map(client => client.stop());
    await Promise.all([...stopping, this.cluster.command('down'), this.copy.command('down')]);
    await Promise.all([this.outside.stop(), ...[...this.#pools.values()].map(pool => pool.end())]);
  }
}

/** Drops a subscription, if it exists, without contacting its publisher. */
async function dropSubscription(pool: pg.Pool, name: string): Promise<void> {
  if ((await selectColumn(pool, 'select 1 from pg_subscription where subname = $1', [name])).length === 0) return;
  const alter = `alter subscription ${name}`;
  await execute(pool, `${alter} disable`, `${alter} set (slot_name = none)`, `drop subscription ${name}`);
}

/** Drops a slot, if it exists, as soon as its reader has disconnected. */
async function dropSlot(pool: pg.Pool, name: string): Promise<void> {
  const sql = 'select pg_drop_replication_slot(slot_name) from pg_replication_slots where slot_name = $1';
  const ignoreInUse = (error: pg.DatabaseError): null | Promise<never> =>
    error.code === '55006' ? null : Promise.reject(error);
  await until(`the release of the slot ${name}`, () => pool.query(sql, [name]).catch(ignoreInUse));
}

async function waitForInitialCopy(subscriber: pg.Pool): Promise<void> {
  const sql = `select bool_and(srsubstate = 'r') from pg_subscription_rel`;
  await until('the initial copy', async () => (await selectColumn<boolean>(subscriber, sql))[0]);
}
