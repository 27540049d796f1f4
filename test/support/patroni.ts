// Runs a Patroni cluster on this machine.

import { type ChildProcess, spawn } from 'node:child_process';
import { chownSync, closeSync, mkdirSync, mkdtempSync, openSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { choosePostgresOsAccount, listServerProcesses, type OsAccount } from '@understudy/os';
import { PATRONI_DEFAULTS, type PatroniNode, patroniConfig } from '../../bench/failover/patroni-config.ts';
import { freePort } from './free-port.ts';
import { signalAll } from './freeze.ts';
import { type ProcessResult, run } from './program.ts';
import { until } from './wait.ts';

/**
 * A short loop makes Patroni react quickly. The default lock timeout stays, so that a busy machine does not make it
 * fail over.
 */
const TIMINGS = { ...PATRONI_DEFAULTS, loopWait: 1 };

interface Node extends PatroniNode {
  agent: ChildProcess;
  readonly file: string;
}

/** Debian's Patroni, with all its members on this machine. */
export class PatroniCluster {
  readonly directory: string;
  readonly nodes: Node[] = [];
  readonly #account: OsAccount | null;

  private constructor(account: OsAccount | null) {
    this.directory = mkdtempSync(join(tmpdir(), 'understudy-patroni-'));
    this.#account = account;
    this.#chown(this.directory);
  }

  /** Starts the nodes in order, and returns when the last one is running or streaming. `etcd` is host:port. */
  static async start(etcd: string, names: readonly string[]): Promise<PatroniCluster> {
    const cluster = new PatroniCluster(await choosePostgresOsAccount());
    for (const name of names) {
      await cluster.#add(etcd, name);
      await cluster.waitForState(name, /^(running|streaming)$/);
    }
    return cluster;
  }

  /** Waits until the member's REST API reports a state that matches. */
  async waitForState(name: string, state: RegExp): Promise<void> {
    const node = this.nodes.find(each => each.name === name)!;
    await until(
      `${name} in ${state}`,
      async () => {
        const response = await fetch(`http://127.0.0.1:${node.restPort}/cluster`).catch(() => null);
        const { members } = response?.ok
          ? ((await response.json()) as { members: { name: string; state: string }[] })
          : { members: [] };
        return state.test(members.find(member => member.name === name)?.state ?? '') ? true : null;
      },
      60_000,
    );
  }

  /** Adds keys to sections of a node's configuration file, and has Patroni read it. */
  reconfigure({ file, agent }: Node, sections: Readonly<Record<string, object>>): void {
    const config = JSON.parse(readFileSync(file, 'utf8'));
    for (const [name, keys] of Object.entries(sections)) config[name] = { ...config[name], ...keys };
    writeFileSync(file, JSON.stringify(config));
    agent.kill('SIGHUP');
  }

  /** Runs patronictl with the configuration of the first node. */
  patronictl(...args: string[]): Promise<ProcessResult> {
    return run('patronictl', ['-c', this.nodes[0]!.file, ...args], { env: { LC_ALL: 'C.UTF-8' } });
  }

  /** Stops Patroni on the nodes with SIGTERM, as `systemctl stop` does. */
  async stopPatroni(nodes = this.nodes): Promise<void> {
    await Promise.all(
      nodes.map(async ({ agent }) => {
        if (agent.exitCode !== null || agent.signalCode !== null) return;
        const ended = new Promise(resolve => agent.once('exit', resolve));
        agent.kill('SIGTERM');
        await ended;
      }),
    );
  }

  async remove(): Promise<void> {
    for (const { agent, directory } of this.nodes) {
      agent.kill('SIGKILL');
      for (const { pid } of await listServerProcesses(join(directory, 'data'))) signalAll([pid], 'SIGKILL');
    }
    rmSync(this.directory, { recursive: true, force: true, maxRetries: 5 });
  }

  async #add(etcd: string, name: string): Promise<void> {
    const directory = join(this.directory, name);
    mkdirSync(directory);
    this.#chown(directory);
    const node = { name, host: '127.0.0.1', port: await freePort(), restPort: await freePort(), directory };
    const file = join(directory, 'patroni.json');
    writeFileSync(file, JSON.stringify(patroniConfig(node, [etcd], TIMINGS)));
    const log = openSync(join(directory, 'patroni.log'), 'a');
    const credentials = this.#account ? { uid: this.#account.uid, gid: this.#account.gid } : {};
    const agent = spawn('patroni', [file], { ...credentials, cwd: directory, stdio: ['ignore', log, log] });
    closeSync(log);
    this.nodes.push({ ...node, file, agent });
  }

  #chown(path: string): void {
    if (this.#account) chownSync(path, this.#account.uid, this.#account.gid);
  }
}
