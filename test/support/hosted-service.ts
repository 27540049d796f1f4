// Imitates a hosted PostgreSQL service with real servers: TLS only, no superuser for the customer, replicas without
// hot_standby_feedback, a writer endpoint that moves after a failover, and a reader endpoint that balances.

import { chown, readFile, rm, writeFile } from 'node:fs/promises';
import { type AddressInfo, connect, createServer, type Server, type Socket } from 'node:net';
import { dirname, join } from 'node:path';
import { cloneServer } from '@understudy/postgres/datadir';
import {
  createCertificateAuthority,
  issueRouterCertificate,
} from '../../packages/server/src/certificates/authority.ts';
import { waitForReplicaCatchUp } from './manual-failover.ts';
import { type Sandbox, sql, type TestMember } from './postgres-fixture.ts';
import { type RunningCluster, startReplica, startTestCluster } from './proxy-fixture.ts';
import { until } from './wait.ts';

/** The customer's role. The password needs escaping in a URL and in a password file. */
export const CUSTOMER = { user: 'app', password: 'p@ss:w/rd,', database: 'postgres' } as const;

/** An address that gives each new connection to the next of its targets. Open connections stay where they are. */
export class Endpoint {
  targets: readonly TestMember[];
  readonly #sockets = new Set<Socket>();
  readonly #server: Server = createServer({ noDelay: true }, client => this.#relay(client));
  #count = 0;

  constructor(targets: readonly TestMember[] = []) {
    this.targets = targets;
  }

  async listen(port = 0): Promise<this> {
    await new Promise<void>(resolve => this.#server.listen(port, '127.0.0.1', resolve));
    return this;
  }

  get address(): string {
    return `127.0.0.1:${(this.#server.address() as AddressInfo).port}`;
  }

  #relay(client: Socket): void {
    const { port } = this.targets[this.#count++ % this.targets.length]!.spec.settings;
    const server = connect({ host: '127.0.0.1', port, noDelay: true });
    for (const [from, to] of [
      [client, server],
      [server, client],
    ] as const) {
      this.#sockets.add(from);
      from.on('error', () => to.destroy());
      from.on('close', () => {
        this.#sockets.delete(from);
        // With unread input, the other socket would never see its end.
        to.destroySoon();
      });
      from.pipe(to);
    }
  }

  close(): void {
    this.#server.close();
    for (const socket of this.#sockets) socket.destroy();
  }
}

export class HostedService {
  readonly writer: Endpoint;
  readonly reader: Endpoint;
  /** The certificate of the authority that has signed the servers' certificates, which name only 127.0.0.1. */
  readonly caFile: string;
  #sandbox: Sandbox;
  /** The first one has the certificates. */
  readonly #sandboxes: Sandbox[];
  readonly #authority = createCertificateAuthority('hosted', Date.now());
  #addedCount = 0;
  primary: TestMember;
  replicas: readonly TestMember[];

  private constructor(
    sandbox: Sandbox,
    primary: TestMember,
    replicas: readonly TestMember[],
    endpoints: readonly Endpoint[],
  ) {
    this.#sandbox = sandbox;
    this.#sandboxes = [sandbox];
    this.primary = primary;
    this.replicas = replicas;
    [this.writer, this.reader] = endpoints as [Endpoint, Endpoint];
    this.caFile = join(sandbox.directory, 'ca.crt');
    this.moveNames();
  }

  /** Each commit waits for one replica, so that a failover loses none. */
  static async start(replicaCount: number): Promise<HostedService> {
    const { sandbox, primary, replicas } = await startTestCluster(replicaCount);
    const endpoints = await Promise.all([new Endpoint().listen(), new Endpoint().listen()]);
    const service = new HostedService(sandbox, primary, replicas, endpoints);
    await writeFile(service.caFile, (await service.#authority).cert);
    await service.renewCertificate();
    await sql(primary, `create role app login password '${CUSTOMER.password}'; grant create on schema public to app`);
    await service.setUp({ sandbox, primary, replicas });
    return service;
  }

  /** Gives servers the service's settings. They are closed with the service. */
  async setUp(cluster: RunningCluster): Promise<void> {
    if (!this.#sandboxes.includes(cluster.sandbox)) this.#sandboxes.push(cluster.sandbox);
    const pem = join(dirname(this.caFile), 'server.pem');
    for (const member of [cluster.primary, ...cluster.replicas]) {
      const { hbaFile } = member.spec.paths;
      await writeFile(hbaFile, `hostnossl all app all reject\n${await readFile(hbaFile, 'utf8')}`);
      await configure(member, { ssl_cert_file: pem, ssl_key_file: pem, ssl: 'on', hot_standby_feedback: 'off' });
    }
    await configure(cluster.primary, { synchronous_standby_names: '*' });
    await waitForReplicaCatchUp(cluster);
  }

  /** Moves the names to other servers, and returns the previous ones. */
  switchTo({ sandbox, primary, replicas }: RunningCluster): RunningCluster {
    const previous = { sandbox: this.#sandbox, primary: this.primary, replicas: this.replicas };
    [this.#sandbox, this.primary, this.replicas] = [sandbox, primary, replicas];
    this.moveNames();
    return previous;
  }

  /** Removes servers to which no name leads any more. */
  async discard({ primary, replicas }: RunningCluster): Promise<void> {
    for (const { server, spec } of [primary, ...replicas]) {
      await server.fence();
      await rm(spec.paths.memberDirectory, { recursive: true });
    }
  }

  /** Returns the URL that the service's console would show. */
  url({ address }: { readonly address: string }, query = `sslmode=verify-full&sslrootcert=${this.caFile}`): string {
    return `postgresql://app:${encodeURIComponent(CUSTOMER.password)}@${address}/postgres?${query}`;
  }

  /** Points the endpoints at the present primary and replicas. A service does this some time after a failover. */
  moveNames(): void {
    this.writer.targets = [this.primary];
    this.reader.targets = this.replicas;
  }

  /** Kills the primary, promotes the replica with the most WAL, and makes the others follow. No name moves yet. */
  async failOver(): Promise<void> {
    await this.primary.server.fence();
    const ends = new Map<TestMember, bigint>();
    for (const replica of this.replicas) {
      await replica.server.stopReceivingWal(20_000);
      const [row] = await sql(replica, "select (pg_last_wal_receive_lsn() - '0/0')::text as lsn");
      ends.set(replica, BigInt(String(row!['lsn'])));
    }
    const next = this.replicas.reduce((a, b) => (ends.get(b)! > ends.get(a)! ? b : a));
    await this.detach(next);
    this.primary = next;
    for (const { id, server } of this.replicas) {
      const upstream = { host: '127.0.0.1', port: next.spec.settings.port, slotName: `slot_${id}` };
      await next.server.ensureSlot(upstream.slotName, 20_000);
      await server.streamFrom({ ...upstream, applicationName: `${id}_t2` }, 20_000);
    }
  }

  /** Gives all servers a new certificate, and returns its path. */
  async renewCertificate(): Promise<string> {
    const { directory, account } = this.#sandboxes[0]!;
    const { cert, key } = await issueRouterCertificate(await this.#authority, ['127.0.0.1'], Date.now());
    const pem = join(directory, 'server.pem');
    await writeFile(pem, `${cert}\n${key}`, { mode: 0o600 });
    if (account) await chown(pem, account.uid, account.gid);
    for (const { server } of [this.primary, ...this.replicas]) server.reload();
    return pem;
  }

  async restart(member: TestMember): Promise<void> {
    await member.server.stop(60_000);
    if (member !== this.primary) return await startReplica(this.primary, member, 1);
    await member.server.start({ role: 'primary', synchronousNames: { kind: 'none' } });
    await member.server.waitUntilReady(60_000);
    await configure(member, { synchronous_standby_names: '*' });
  }

  /** Adds a replica with the settings of the others behind the reader endpoint. */
  async addReplica(): Promise<void> {
    const replica = await this.#sandbox.member(`r${++this.#addedCount}`, 100);
    const source = { host: '127.0.0.1', port: this.primary.spec.settings.port };
    await cloneServer(replica.spec, {
      source,
      systemId: await this.primary.server.systemId(),
      slotName: `slot_${replica.id}`,
    });
    const settingsOf = ({ spec }: TestMember): string => join(spec.paths.dataDirectory, 'postgresql.auto.conf');
    await writeFile(settingsOf(replica), await readFile(settingsOf(this.replicas[0]!)));
    await startReplica(this.primary, replica, 1);
    this.replicas = [...this.replicas, replica];
    this.moveNames();
  }

  async removeReplica(replica: TestMember): Promise<void> {
    this.replicas = this.replicas.filter(each => each !== replica);
    this.moveNames();
    await replica.server.stop(60_000);
  }

  /** Promotes a replica for separate use. It stays behind the reader endpoint until the names move. */
  async detach(replica: TestMember): Promise<void> {
    this.replicas = this.replicas.filter(each => each !== replica);
    await replica.server.setSynchronousNames({ kind: 'none' }, 20_000);
    await sql(replica, 'select pg_promote()');
  }

  async close(): Promise<void> {
    this.writer.close();
    this.reader.close();
    for (const sandbox of this.#sandboxes) await sandbox.close();
  }
}

/** Changes settings as the provider would, and waits until the last of them applies to new sessions. */
export async function configure(member: TestMember, settings: Readonly<Record<string, string>>): Promise<void> {
  for (const [name, value] of Object.entries(settings)) await sql(member, `alter system set ${name} = '${value}'`);
  await sql(member, 'select pg_reload_conf()');
  const [name, value] = Object.entries(settings).at(-1)!;
  await until(`${name} applies`, async () => (await sql(member, `show ${name}`))[0]![name] === value);
}
