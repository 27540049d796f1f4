// Runs a real etcd cluster for tests, using the `etcd` binary on the PATH.

import { type ChildProcess, spawn } from 'node:child_process';
import { cpSync, mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { freePort } from './free-port.ts';

/** An etcd cluster of any size, listening on free local ports. */
export class EtcdCluster {
  readonly endpoints: readonly string[];
  readonly #directory: string;
  readonly #arguments: readonly (readonly string[])[];
  readonly #nodes: (ChildProcess | null)[];

  private constructor(directory: string, ports: readonly (readonly [number, number])[], flags: object) {
    this.#directory = directory;
    this.endpoints = ports.map(([client]) => `http://127.0.0.1:${client}`);
    const all = ports.map(([, peer], i) => `e${i}=http://127.0.0.1:${peer}`).join(',');
    this.#arguments = ports.map(([client, peer], i) =>
      Object.entries({
        name: `e${i}`,
        'data-dir': join(directory, `e${i}`),
        logger: 'zap',
        'log-level': 'error',
        'listen-client-urls': `http://127.0.0.1:${client}`,
        'advertise-client-urls': `http://127.0.0.1:${client}`,
        'listen-peer-urls': `http://127.0.0.1:${peer}`,
        'initial-advertise-peer-urls': `http://127.0.0.1:${peer}`,
        'initial-cluster': all,
        'initial-cluster-state': 'new',
        ...flags,
      }).map(([name, value]) => `--${name}=${value}`),
    );
    this.#nodes = ports.map(() => null);
  }

  static async start(size: number, flags: Readonly<Record<string, string>> = {}): Promise<EtcdCluster> {
    const ports: [number, number][] = [];
    for (let i = 0; i < size; i++) ports.push([await freePort(), await freePort()]);
    const cluster = new EtcdCluster(mkdtempSync(join(tmpdir(), 'understudy-etcd-')), ports, flags);
    ports.forEach((_, i) => cluster.startNode(i));
    await cluster.waitUntilHealthy();
    return cluster;
  }

  startNode(i: number): void {
    this.#nodes[i] = spawn('etcd', [...this.#arguments[i]!], { stdio: 'ignore' });
  }

  /** Sends a signal to a node: SIGSTOP makes it hang, SIGKILL kills it. */
  async signal(i: number, signal: NodeJS.Signals): Promise<void> {
    const node = this.#nodes[i];
    if (!node) return;
    if (node.exitCode !== null || node.signalCode !== null)
      throw new Error(`etcd node ${i} has ended by itself: ${node.exitCode ?? node.signalCode}`);
    const ended = signal === 'SIGKILL' ? new Promise(resolve => node.once('exit', resolve)) : null;
    node.kill(signal);
    await ended;
    if (ended) this.#nodes[i] = null;
  }

  /** Copies the data of all nodes, and returns a function that puts it back. The nodes must be stopped for both. */
  snapshot(): () => void {
    const copy = mkdtempSync(join(this.#directory, 'snapshot-'));
    const copyNodes = (from: string, to: string): void => {
      for (const i of this.#nodes.keys()) {
        rmSync(join(to, `e${i}`), { recursive: true, force: true });
        cpSync(join(from, `e${i}`), join(to, `e${i}`), { recursive: true });
      }
    };
    copyNodes(this.#directory, copy);
    return () => copyNodes(copy, this.#directory);
  }

  /** Sends a request to the JSON gateway of one node. */
  async request(i: number, path: string, body: object): Promise<{ [key: string]: unknown }> {
    const response = await fetch(`${this.endpoints[i]}/v3/${path}`, {
      method: 'POST',
      body: JSON.stringify(body),
      signal: AbortSignal.timeout(5000),
    });
    return (await response.json()) as { [key: string]: unknown };
  }

  async waitUntilHealthy(timeoutMs = 30_000): Promise<void> {
    const end = performance.now() + timeoutMs;
    for (const [i, endpoint] of this.endpoints.entries()) {
      if (!this.#nodes[i]) continue;
      for (;;) {
        const response = await fetch(`${endpoint}/health`, { signal: AbortSignal.timeout(1000) }).catch(() => null);
        if (response && ((await response.json()) as { health: string }).health === 'true') break;
        if (performance.now() > end) throw new Error(`${endpoint} was not healthy within ${timeoutMs} ms`);
        await new Promise(resolve => setTimeout(resolve, 20));
      }
    }
  }

  async stop(): Promise<void> {
    for (const i of this.#nodes.keys()) await this.signal(i, 'SIGKILL');
    rmSync(this.#directory, { recursive: true, force: true });
  }
}
