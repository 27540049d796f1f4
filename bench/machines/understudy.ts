// Runs Understudy as a contender in the multi-machine failover benchmark.

import pg from 'pg';
import { Machines } from '../../test/machines/machines.ts';
import { primaryOf } from '../../test/support/cluster.ts';
import type { Contender, FailoverPhases, InjectedFault } from '../failover/contender.ts';
import { computeFailoverPhases } from '../failover/phases.ts';
import { type FaultTargets, getKilledHosts, injectMachineFault, type MachineFault } from './faults.ts';

/** Three etcd nodes, three members and two proxies, each on its own machine, with the failover profile `fast`. */
export class UnderstudyMachines implements Contender<MachineFault> {
  readonly name: string;
  readonly #bin: string;
  #started: Machines | null = null;

  constructor(name: string, bin: string) {
    this.name = name;
    this.#bin = bin;
  }

  get #machines(): Machines {
    if (this.#started === null) throw new Error('not started');
    return this.#started;
  }

  async start(): Promise<void> {
    this.#started = await Machines.start({ UNDERSTUDY_FAILOVER_PROFILE: 'fast' }, 'one-clock', this.#bin);
  }

  async whenReady(): Promise<void> {
    await this.#machines.whenStatus(
      'every member in its expected role',
      s => s.verdict === 'healthy' && s.durability.cohort.length === 2,
    );
  }

  async connect(): Promise<pg.Client> {
    return await openClient({ connectionString: this.#machines.url() });
  }

  async connectToPrimary(): Promise<pg.Client> {
    const { id, port } = primaryOf(await this.#machines.whenHealthy());
    const { password, authority } = this.#machines;
    return await openClient({
      host: this.#machines.addressOf(id),
      port,
      user: 'postgres',
      password,
      database: 'postgres',
      ssl: { ca: authority },
    });
  }

  async injectFault(fault: MachineFault): Promise<InjectedFault> {
    const machines = this.#machines;
    const { network, members } = machines;
    const primary = machines.addressOf(primaryOf(await machines.whenHealthy()).id);
    const replicas = members.filter(each => each !== primary);
    const targets: FaultTargets = { primary, replicas, etcdLeader: await machines.etcdLeader() };
    const atMs = Date.now();
    injectMachineFault(network, fault, targets);
    return {
      atMs,
      undo: async () => {
        network.heal(primary);
        for (const address of getKilledHosts(fault, targets)) machines.revive(address);
      },
    };
  }

  /** Reads the term history from any member that responds. */
  async phases(faultAtMs: number, writableAtMs: number): Promise<FailoverPhases> {
    return computeFailoverPhases((await this.#machines.history()).at(-1), faultAtMs, writableAtMs);
  }

  async stop(): Promise<void> {
    await this.#started?.stop();
  }
}

async function openClient(config: pg.ClientConfig): Promise<pg.Client> {
  const client = new pg.Client(config);
  client.on('error', () => undefined);
  await client.connect();
  return client;
}
