// Runs Patroni as a contender in the multi-machine failover benchmark.

import { mkdirSync, openSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { choosePostgresOsAccount, chownToAccount } from '@understudy/os';
import type pg from 'pg';
import { etcdLeader } from '../../test/machines/etcd-leader.ts';
import { Network } from '../../test/machines/network.ts';
import { until } from '../../test/support/wait.ts';
import type { Contender, FailoverPhases, InjectedFault } from '../failover/contender.ts';
import { checkFullyReplicated, closeQuietly, connectToWritable } from '../failover/patroni-client.ts';
import { type PatroniNode, type PatroniTimeouts, patroniConfig } from '../failover/patroni-config.ts';
import { type FaultTargets, getKilledHosts, injectMachineFault, type MachineFault } from './faults.ts';

/**
 * Three etcd nodes and three Patroni members in synchronous mode, each on its own machine. Clients find the primary
 * themselves.
 */
export class PatroniMachines implements Contender<MachineFault> {
  readonly name: string;
  readonly #times: PatroniTimeouts;
  readonly #network = new Network();
  readonly #etcd = [11, 12, 13].map(n => this.#network.address(n));
  readonly #nodes: readonly PatroniNode[] = [21, 22, 23].map(n => ({
    name: `p${n - 20}`,
    host: this.#network.address(n),
    port: 5433,
    restPort: 8008,
    directory: join(this.#network.directory, `p${n - 20}`),
  }));
  /** The command prefix that runs a program as a non-root account. */
  #asAccount: readonly string[] = [];

  constructor(name: string, times: PatroniTimeouts) {
    this.name = name;
    this.#times = times;
  }

  async start(): Promise<void> {
    const account = await choosePostgresOsAccount();
    if (account) this.#asAccount = ['setpriv', `--reuid=${account.uid}`, `--regid=${account.gid}`, '--clear-groups'];
    for (const host of this.#etcd) {
      this.#network.add(host);
      this.#startEtcd(host);
    }
    for (const node of this.#nodes) {
      mkdirSync(node.directory);
      await chownToAccount(account, node.directory);
      const config = patroniConfig(
        node,
        this.#etcd.map(host => `${host}:2379`),
        this.#times,
      );
      writeFileSync(configPath(node), JSON.stringify(config));
      this.#network.add(node.host);
      this.#startMember(node);
    }
    await until('a primary', async () => await this.connect().then(closeQuietly, () => null), 120_000);
  }

  async whenReady(): Promise<void> {
    await until(
      'two replicas, one of them synchronous',
      () => checkFullyReplicated(this.#nodes).catch(() => null),
      300_000,
    );
    await until('a synchronous replica in the store', () => this.#hasSuccessor().catch(() => null), 300_000);
  }

  /**
   * PostgreSQL uses a synchronous standby before Patroni records it in etcd as promotable. A primary lost in between
   * would not be replaced.
   */
  async #hasSuccessor(): Promise<true | null> {
    const requests = this.#nodes.map(({ host, restPort }) =>
      fetch(`http://${host}:${restPort}/cluster`, { signal: AbortSignal.timeout(2000) }),
    );
    const { members } = (await (await Promise.any(requests)).json()) as { members: readonly { role: string }[] };
    return members.some(({ role }) => role === 'sync_standby') ? true : null;
  }

  async connect(): Promise<pg.Client> {
    return (await connectToWritable(this.#nodes)).client;
  }

  async connectToPrimary(): Promise<pg.Client> {
    return await this.connect();
  }

  async injectFault(fault: MachineFault): Promise<InjectedFault> {
    const { server, client } = await connectToWritable(this.#nodes);
    closeQuietly(client);
    const replicas = this.#nodes.filter(node => node !== server).map(({ host }) => host);
    const targets: FaultTargets = { primary: server.host, replicas, etcdLeader: await etcdLeader(this.#etcd, null) };
    const atMs = Date.now();
    injectMachineFault(this.#network, fault, targets);
    return {
      atMs,
      undo: async () => {
        this.#network.heal(server.host);
        for (const host of getKilledHosts(fault, targets)) {
          this.#network.heal(host);
          if (host === server.host) this.#startMember(server);
          else this.#startEtcd(host);
        }
      },
    };
  }

  phases(): Promise<FailoverPhases> {
    return Promise.resolve({});
  }

  async stop(): Promise<void> {
    await this.#network.remove();
  }

  #startEtcd(host: string): void {
    const name = etcdNodeName(this.#etcd, host);
    this.#spawn(host, ['etcd', ...etcdArguments(name, host, this.#etcd, join(this.#network.directory, name))]);
  }

  #startMember(node: PatroniNode): void {
    this.#spawn(node.host, [...this.#asAccount, 'patroni', configPath(node)]);
  }

  #spawn(host: string, command: readonly string[]): void {
    const { directory } = this.#network;
    this.#network.spawn(host, command, { cwd: directory, log: openSync(join(directory, `${host}.log`), 'a') });
  }
}

function configPath({ directory }: PatroniNode): string {
  return join(directory, 'patroni.json');
}

const etcdNodeName = (etcd: readonly string[], host: string): string => `e${etcd.indexOf(host) + 1}`;

function etcdArguments(name: string, host: string, all: readonly string[], directory: string): readonly string[] {
  const [client, peer] = [`http://${host}:2379`, `http://${host}:2380`];
  const cluster = all.map(each => `${etcdNodeName(all, each)}=http://${each}:2380`).join(',');
  return [
    '--name',
    name,
    '--data-dir',
    directory,
    '--initial-cluster',
    cluster,
    '--listen-client-urls',
    client,
    '--advertise-client-urls',
    client,
    '--listen-peer-urls',
    peer,
    '--initial-advertise-peer-urls',
    peer,
  ];
}
