import { spawnSync } from 'node:child_process';
import { chmodSync, mkdirSync, mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { fileURLToPath } from 'node:url';
import pg from 'pg';
import type { StatusDocument } from '../../packages/server/src/api/types.ts';
import { type Outcome, run } from './program.ts';
import { untilStatus } from './wait.ts';
import { freePort } from './free-port.ts';
import { reportMissing } from './requirements.ts';

export const BIN: string = fileURLToPath(new URL('../../packages/server/bin/understudy.mjs', import.meta.url));

/** The product as its users meet it: the command, a data directory of its own, free ports. */
export class Cluster {
  readonly parent: string;
  readonly data: string;
  readonly port: number;
  readonly httpPort: number;
  readonly memberPort: number;
  /** The program; a benchmark may put another checkout's here. */
  bin: string = BIN;
  #url = '';
  #isMounted = false;

  private constructor(ports: readonly [number, number, number]) {
    this.parent = mkdtempSync(join(tmpdir(), 'understudy-e2e-'));
    // PostgreSQL's account must be able to pass through.
    chmodSync(this.parent, 0o755);
    this.data = join(this.parent, 'data');
    [this.port, this.httpPort, this.memberPort] = ports;
  }

  /** A directory and ports; nothing runs yet. */
  static async prepare(): Promise<Cluster> {
    return new Cluster([await freePort(), await freePort(), await freePort()]);
  }

  static async start(...options: string[]): Promise<Cluster> {
    const cluster = await Cluster.prepare();
    const outcome = await cluster.up(...options);
    if (outcome.code !== 0) throw new Error(`up ended with ${outcome.code}: ${outcome.stderr}`);
    return cluster;
  }

  /**
   * Puts the data on a small disk of its own (a file system in memory), so that it can be filled. Before anything is there. False: nothing may be mounted here, which in CI is an error.
   */
  mountDisk(sizeMb: number): boolean {
    mkdirSync(this.data, { mode: 0o755 });
    const { status, stderr } = spawnSync('mount', ['-t', 'tmpfs', '-o', `size=${sizeMb}m,mode=755`, 'understudy-e2e', this.data]);
    this.#isMounted = status === 0;
    if (!this.#isMounted) reportMissing([`permission to mount (${String(stderr).trim()})`]);
    return this.#isMounted;
  }

  get url(): string {
    return this.#url;
  }

  /** `understudy <args> --data …`; what follows `--` stays last. */
  command(...args: string[]): Promise<Outcome> {
    const end = args.includes('--') ? args.indexOf('--') : args.length;
    const all = [this.bin, ...args.slice(0, end), '--data', this.data, ...args.slice(end)];
    return run(process.execPath, all, { cwd: this.parent, env: this.#environment(args) });
  }

  async up(...options: string[]): Promise<Outcome> {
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

  /** Waits for a status that fits. */
  async whenStatus(what: string, fits: (status: StatusDocument) => boolean, limitMs?: number): Promise<StatusDocument> {
    return untilStatus(what, fits, [() => this.status()], limitMs);
  }

  whenHealthy(limitMs?: number): Promise<StatusDocument> {
    return this.whenStatus('a healthy status', status => status.verdict === 'healthy', limitMs);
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
    // Where that is set, each of a cluster's processes reads all certificates at its start. Only to fetch another PostgreSQL needs them.
    const offline = args.includes('--postgres') ? {} : { NODE_EXTRA_CA_CERTS: '' };
    return { UNDERSTUDY_MEMBER_PORT: String(this.memberPort), NO_COLOR: '1', ...offline };
  }
}

/** The member that leads, with its pid. */
export function primaryOf(status: StatusDocument): StatusDocument['members'][number] {
  const primary = status.members.find(member => member.role === 'primary');
  if (!primary) throw new Error(`no primary: ${status.summary}`);
  return primary;
}
