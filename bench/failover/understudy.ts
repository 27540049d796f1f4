// Runs Understudy as a contender in the single-machine failover benchmark.

import { join } from 'node:path';
import { listServerProcesses } from '@understudy/os';
import pg from 'pg';
import type { TermRecord } from '../../packages/core/src/cluster/state.ts';
import { primaryOf, TestCluster } from '../../test/support/cluster.ts';
import { expectSuccess } from '../../test/support/program.ts';
import type { Contender, FailoverPhases, Fault, InjectedFault } from './contender.ts';
import { computeFailoverPhases } from './phases.ts';
import { sendSignal } from './signal.ts';

/** Understudy with its defaults: quorum durability and two replicas. Clients connect through its router. */
export class Understudy implements Contender {
  readonly name: string;
  readonly #bin: string;
  #cluster: TestCluster | null = null;

  constructor(name: string, bin: string) {
    this.name = name;
    this.#bin = bin;
  }

  get #running(): TestCluster {
    if (this.#cluster === null) throw new Error('not started');
    return this.#cluster;
  }

  async start(): Promise<void> {
    this.#cluster = await TestCluster.prepare();
    this.#cluster.bin = this.#bin;
    expectSuccess(await this.#cluster.up());
  }

  async whenReady(): Promise<void> {
    await this.#running.waitForStatus(
      'every member in its expected role',
      s => s.verdict === 'healthy' && s.durability.cohort.length === 2,
    );
  }

  async connect(): Promise<pg.Client> {
    return await openClient(this.#running.url);
  }

  async connectToPrimary(): Promise<pg.Client> {
    const primary = primaryOf(await this.#running.status());
    const url = new URL(this.#running.url);
    url.port = String(primary.port);
    return await openClient(url.href);
  }

  async injectFault(fault: Fault): Promise<InjectedFault> {
    const primary = primaryOf(await this.#running.status());
    const processes = await listServerProcesses(join(this.#running.data, 'members', primary.id, 'data'));
    const all = processes.map(process => process.pid);
    const atMs = Date.now();
    switch (fault) {
      case 'crash':
        sendSignal('SIGKILL', [primary.postmasterPid!]);
        return { atMs, undo: async () => undefined };
      case 'loss':
        sendSignal('SIGKILL', [primary.agentPid!, ...all]);
        return { atMs, undo: async () => undefined };
      case 'hang':
        sendSignal('SIGSTOP', all);
        return { atMs, undo: async () => sendSignal('SIGCONT', all) };
      default:
        return fault satisfies never;
    }
  }

  async phases(faultAtMs: number, writableAtMs: number): Promise<FailoverPhases> {
    const response = await fetch(`http://127.0.0.1:${this.#running.httpPort}/history`);
    const { terms } = (await response.json()) as { terms: TermRecord[] };
    return computeFailoverPhases(terms.at(-1), faultAtMs, writableAtMs);
  }

  async stop(): Promise<void> {
    await this.#cluster?.destroy();
  }
}

async function openClient(connectionString: string): Promise<pg.Client> {
  const client = new pg.Client({ connectionString });
  client.on('error', () => undefined);
  await client.connect();
  return client;
}
