// Runs Patroni as a contender in the single-machine failover benchmark.

import { type ChildProcess, spawn } from 'node:child_process';
import { closeSync, mkdirSync, mkdtempSync, openSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { choosePostgresOsAccount, chownToAccount, listServerProcesses } from '@understudy/os';
import type pg from 'pg';
import { freePort } from '../../test/support/free-port.ts';
import { until } from '../../test/support/wait.ts';
import type { Contender, FailoverPhases, Fault, InjectedFault } from './contender.ts';
import { checkFullyReplicated, closeQuietly, connectToWritable } from './patroni-client.ts';
import { type PatroniNode, type PatroniTimeouts, patroniConfig } from './patroni-config.ts';
import { sendSignal } from './signal.ts';

interface Node extends PatroniNode {
  agent: ChildProcess;
}

/**
 * Three Patroni members in synchronous mode with one etcd node. Clients find the primary themselves, like libpq's
 * target_session_attrs.
 */
export class Patroni implements Contender {
  readonly name: string;
  readonly #times: PatroniTimeouts;
  readonly #directory = mkdtempSync(join(tmpdir(), 'understudy-bench-patroni-'));
  readonly #nodes: Node[] = [];
  #etcd: ChildProcess | null = null;
  #identity: { readonly uid?: number; readonly gid?: number } = {};

  constructor(name: string, times: PatroniTimeouts) {
    this.name = name;
    this.#times = times;
  }

  async start(): Promise<void> {
    const account = await choosePostgresOsAccount();
    if (account) this.#identity = { uid: account.uid, gid: account.gid };
    await chownToAccount(account, this.#directory);
    const [client, peer] = [await freePort(), await freePort()];
    const etcdUrl = `http://127.0.0.1:${client}`;
    const etcdArguments = [
      '--data-dir',
      join(this.#directory, 'etcd'),
      '--name',
      'bench',
      '--listen-client-urls',
      etcdUrl,
    ];
    const peerUrl = `http://127.0.0.1:${peer}`;
    etcdArguments.push(
      '--advertise-client-urls',
      etcdUrl,
      '--listen-peer-urls',
      peerUrl,
      '--initial-advertise-peer-urls',
      peerUrl,
    );
    this.#etcd = this.#spawn('etcd', [...etcdArguments, '--initial-cluster', `bench=${peerUrl}`], 'etcd');
    for (const name of ['p1', 'p2', 'p3']) {
      const directory = join(this.#directory, name);
      mkdirSync(directory);
      await chownToAccount(account, directory);
      const node = { name, host: '127.0.0.1', port: await freePort(), restPort: await freePort(), directory };
      writeFileSync(
        join(directory, 'patroni.json'),
        JSON.stringify(patroniConfig(node, [`127.0.0.1:${client}`], this.#times)),
      );
      this.#nodes.push({ ...node, agent: this.#spawn('patroni', [join(directory, 'patroni.json')], name) });
    }
    await until('a primary', async () => await this.connect().then(closeQuietly, () => null), 120_000);
  }

  async whenReady(): Promise<void> {
    await until(
      'two replicas, one of them synchronous',
      () => checkFullyReplicated(this.#nodes).catch(() => null),
      300_000,
    );
  }

  async connect(): Promise<pg.Client> {
    return (await connectToWritable(this.#nodes)).client;
  }

  async connectToPrimary(): Promise<pg.Client> {
    return await this.connect();
  }

  async injectFault(fault: Fault): Promise<InjectedFault> {
    const node = await this.#primary();
    const all = (await listServerProcesses(join(node.directory, 'data'))).map(process => process.pid);
    const postmaster = (await listServerProcesses(join(node.directory, 'data'))).find(
      process => !all.includes(process.parentPid),
    );
    const atMs = Date.now();
    switch (fault) {
      case 'crash':
        sendSignal('SIGKILL', [postmaster!.pid]);
        return { atMs, undo: async () => undefined };
      case 'loss':
        sendSignal('SIGKILL', [node.agent.pid!, ...all]);
        return {
          atMs,
          undo: async () => {
            node.agent = this.#spawn('patroni', [join(node.directory, 'patroni.json')], node.name);
          },
        };
      case 'hang':
        sendSignal('SIGSTOP', all);
        return { atMs, undo: async () => sendSignal('SIGCONT', all) };
      default:
        return fault satisfies never;
    }
  }

  phases(): Promise<FailoverPhases> {
    return Promise.resolve({});
  }

  async stop(): Promise<void> {
    const agents = this.#nodes.map(node => node.agent);
    sendSignal(
      'SIGKILL',
      [...agents, this.#etcd].flatMap(child => child?.pid ?? []),
    );
    for (const { directory } of this.#nodes) {
      sendSignal(
        'SIGKILL',
        (await listServerProcesses(join(directory, 'data'))).map(process => process.pid),
      );
    }
    rmSync(this.#directory, { recursive: true, force: true, maxRetries: 5 });
  }

  async #primary(): Promise<Node> {
    const { server, client } = await connectToWritable(this.#nodes);
    closeQuietly(client);
    return server;
  }

  #spawn(program: string, args: readonly string[], log: string): ChildProcess {
    const output = openSync(join(this.#directory, `${log}.log`), 'a');
    const child = spawn(program, args, { ...this.#identity, cwd: this.#directory, stdio: ['ignore', output, output] });
    closeSync(output);
    return child;
  }
}
