// Runs a single-machine cluster through the real `understudy` command, for end-to-end tests and benchmarks.

import { spawnSync } from 'node:child_process';
import { chmodSync, mkdirSync, mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { fileURLToPath } from 'node:url';
import pg from 'pg';
import type { StatusDocument } from '../../packages/server/src/api/types.ts';
import { freePort } from './free-port.ts';
import { type ProcessResult, run } from './program.ts';
import { reportMissing } from './requirements.ts';
import { untilStatus } from './wait.ts';

export const UNDERSTUDY_BIN: string = fileURLToPath(
  new URL('../../packages/server/bin/understudy.mjs', import.meta.url),
);

/**
 * A cluster that is operated as a user would operate it: through the command line, with its own data directory and free
 * ports.
 */
export class TestCluster {
  readonly parent: string;
  readonly data: string;
  readonly port: number;
  readonly httpPort: number;
  readonly memberPort: number;
  /** Path of the command. A benchmark may point this at another checkout. */
  bin: string = UNDERSTUDY_BIN;
  #url = '';
  #isMounted = false;

  private constructor(ports: readonly [number, number, number]) {
    this.parent = mkdtempSync(join(tmpdir(), 'understudy-e2e-'));
    // The PostgreSQL account must be able to traverse the directory.
    chmodSync(this.parent, 0o755);
    this.data = join(this.parent, 'data');
    [this.port, this.httpPort, this.memberPort] = ports;
  }

  /** Creates the temporary directory and picks ports, without starting anything. */
  static async prepare(): Promise<TestCluster> {
    return new TestCluster([await freePort(), await freePort(), await freePort()]);
  }

  static async start(...options: string[]): Promise<TestCluster> {
    const cluster = await TestCluster.prepare();
    const outcome = await cluster.up(...options);
    if (outcome.code !== 0) throw new Error(`up ended with ${outcome.code}: ${outcome.stderr}`);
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

  /** Runs `understudy <args> --data …`. Arguments after `--` stay at the end. */
  command(...args: string[]): Promise<ProcessResult> {
    const end = args.includes('--') ? args.indexOf('--') : args.length;
    const all = [this.bin, ...args.slice(0, end), '--data', this.data, ...args.slice(end)];
    return run(process.execPath, all, { cwd: this.parent, env: this.#environment(args) });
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
    if (outcome.code === 0) this.#url = (await this.command('url')).stdout.trim();
    return outcome;
  }

  async status(): Promise<StatusDocument> {
    const response = await fetch(`http://127.0.0.1:${this.httpPort}/status`);
    return (await response.json()) as StatusDocument;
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
    const outcome = await this.command('down');
    if (outcome.code !== 0) throw new Error(`down ended with ${outcome.code}: ${outcome.stderr}`);
    if (this.#isMounted) spawnSync('umount', ['-l', this.data]);
    rmSync(this.parent, { recursive: true, force: true });
  }

  #environment(args: readonly string[]): NodeJS.ProcessEnv {
    // If this variable is set, every process of the cluster reads all certificates at startup. They are needed only to
    // download another PostgreSQL version.
    const offline = args.includes('--postgres') ? {} : { NODE_EXTRA_CA_CERTS: '' };
    return { UNDERSTUDY_MEMBER_PORT: String(this.memberPort), NO_COLOR: '1', ...offline };
  }
}

/** Returns the status of the primary member. Throws if there is none. */
export function primaryOf(status: StatusDocument): StatusDocument['members'][number] {
  const primary = status.members.find(member => member.role === 'primary');
  if (!primary) throw new Error(`no primary: ${status.summary}`);
  return primary;
}
