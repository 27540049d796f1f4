// A single-machine cluster for end-to-end tests and benchmarks: the parts of `pg-understudy/testing`, plus the command
// line and the status document. Unlike `startCluster`, it takes no snapshot and keeps the default timeouts.

import { spawnSync } from 'node:child_process';
import { mkdirSync } from 'node:fs';
import { join } from 'node:path';
import { fileURLToPath } from 'node:url';
import pg from 'pg';
import type { StatusDocument } from '../../packages/server/src/api/types.ts';
import { createLocalClient, inspectLocalCluster } from '../../packages/server/src/cli/client/target.ts';
import { clusterPaths } from '../../packages/server/src/cluster-dir/paths.ts';
import { readRuntimeFile } from '../../packages/server/src/cluster-dir/runtime-file.ts';
import { ClusterControls } from '../../packages/server/src/testing/controls.ts';
import { createTemporaryCluster, type TemporaryCluster } from '../../packages/server/src/testing/temporary-cluster.ts';
import { freePort } from './free-port.ts';
import { type ProcessResult, run } from './program.ts';
import { reportMissing } from './requirements.ts';
import { untilStatus } from './wait.ts';

export const UNDERSTUDY_BIN: string = fileURLToPath(
  new URL('../../packages/server/bin/understudy.mjs', import.meta.url),
);

/** A cluster in a temporary directory, which is removed at the latest when this process ends. */
export class TestCluster extends ClusterControls {
  readonly parent: string;
  readonly data: string;
  readonly port: number;
  readonly httpPort: number;
  readonly memberPort: number;
  /** Path of the command. A benchmark may point this at another checkout. */
  bin: string = UNDERSTUDY_BIN;
  commandTimeoutMs = 120_000;
  readonly #temporary: TemporaryCluster;
  #url = '';
  #isMounted = false;

  private constructor(temporary: TemporaryCluster, ports: readonly [number, number, number]) {
    super(() => createLocalClient(inspectLocalCluster(temporary.directory)));
    this.#temporary = temporary;
    this.parent = temporary.parent;
    this.data = temporary.directory;
    [this.port, this.httpPort, this.memberPort] = ports;
  }

  /** Starts nothing, for a test that runs `up` or `fork` itself and needs to know the ports beforehand. */
  static async prepare(): Promise<TestCluster> {
    return new TestCluster(await createTemporaryCluster(), [await freePort(), await freePort(), await freePort()]);
  }

  /** Starts a cluster with these settings of understudy.yaml. Nothing restarts its supervisor if that is killed. */
  static async start(settings: Readonly<Record<string, unknown>> = {}): Promise<TestCluster> {
    const temporary = await createTemporaryCluster();
    const { url, apiUrl } = await temporary.start({ settings, cwd: temporary.parent, env: { ...process.env } });
    const cluster = new TestCluster(temporary, [Number(new URL(url).port), Number(new URL(apiUrl).port), 0]);
    cluster.#url = url;
    return cluster;
  }

  /**
   * Mounts a small tmpfs as the data directory, so that a test can fill it. Must be called before the cluster is
   * created. Returns false if mounting is not permitted; in CI it throws instead.
   */
  mountDisk(sizeMb: number): boolean {
    mkdirSync(this.data, { mode: 0o755 });
    const { status, stderr } = spawnSync('mount', [
      '-t',
      'tmpfs',
      '-o',
      `size=${sizeMb}m,mode=755`,
      'understudy-e2e',
      this.data,
    ]);
    this.#isMounted = status === 0;
    if (!this.#isMounted) reportMissing([`permission to mount (${String(stderr).trim()})`]);
    return this.#isMounted;
  }

  get url(): string {
    return this.#url;
  }

  memberDirectory(member: string): string {
    return join(this.data, 'members', member);
  }

  /** Runs `understudy <args> --data …`. Arguments after `--` stay at the end. */
  command(...args: string[]): Promise<ProcessResult> {
    const end = args.includes('--') ? args.indexOf('--') : args.length;
    const all = [this.bin, ...args.slice(0, end), '--data', this.data, ...args.slice(end)];
    return run(process.execPath, all, {
      cwd: this.parent,
      env: { UNDERSTUDY_MEMBER_PORT: String(this.memberPort), NO_COLOR: '1' },
      timeoutMs: this.commandTimeoutMs,
    });
  }

  async up(...options: string[]): Promise<ProcessResult> {
    const outcome = await this.command(
      'up',
      '--detach',
      '--json',
      '--port',
      String(this.port),
      '--http-port',
      String(this.httpPort),
      ...options,
    );
    if (outcome.code === 0 && !options.includes('--follow'))
      this.#url = await createLocalClient(inspectLocalCluster(this.data)).connectionUrl('router');
    return outcome;
  }

  /** Sends a GET request to the API with the token, without which alarms and events lack some details. */
  get(path: string): Promise<Response> {
    const token = readRuntimeFile(clusterPaths(this.data).runtimeFile)?.token;
    return fetch(`http://127.0.0.1:${this.httpPort}${path}`, { headers: { authorization: `Bearer ${token}` } });
  }

  async status(): Promise<StatusDocument> {
    return (await (await this.get('/status')).json()) as StatusDocument;
  }

  /** Waits for a status that satisfies `matches`, and returns it. */
  async waitForStatus(
    description: string,
    matches: (status: StatusDocument) => boolean,
    timeoutMs?: number,
  ): Promise<StatusDocument> {
    return untilStatus(description, matches, [() => this.status()], timeoutMs);
  }

  waitUntilHealthy(timeoutMs?: number): Promise<StatusDocument> {
    return this.waitForStatus('a healthy status', status => status.verdict === 'healthy', timeoutMs);
  }

  client(): pg.Client {
    const client = new pg.Client({ connectionString: this.#url });
    client.on('error', () => undefined);
    return client;
  }

  pool(max: number): pg.Pool {
    const pool = new pg.Pool({ connectionString: this.#url, max });
    pool.on('error', () => undefined);
    return pool;
  }

  /** Stops everything and removes the directory. */
  async destroy(): Promise<void> {
    if (this.#isMounted) {
      await this.command('down');
      spawnSync('umount', ['-l', this.data]);
    }
    await this.#temporary.remove();
  }
}

/** Returns the status of the primary member. Throws if there is none. */
export function primaryOf(status: StatusDocument): StatusDocument['members'][number] {
  const primary = status.members.find(member => member.role === 'primary');
  if (!primary) throw new Error(`no primary: ${status.summary}`);
  return primary;
}
