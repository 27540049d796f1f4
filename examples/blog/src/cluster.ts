// Starts and controls the example's local cluster through the `understudy` command and the HTTP API.

import { execFile } from 'node:child_process';
import { fileURLToPath } from 'node:url';
import { promisify } from 'node:util';

const BIN = fileURLToPath(new URL('../../../packages/server/bin/understudy.mjs', import.meta.url));

export interface Member {
  readonly id: string;
  readonly role: string;
  readonly state: string;
  readonly host: string;
  readonly port: number;
  readonly postmasterPid: number | null;
  /** The WAL position written (primary) or replayed (replica), in PostgreSQL's text form. Null while it is unknown. */
  readonly replayLsn: string | null;
  readonly simulatedLagMs?: number;
}

function parseLsn(lsn: string | null): bigint {
  const [high = '0', low = '0'] = lsn?.split('/') ?? [];
  return (BigInt(`0x${high}`) << 32n) | BigInt(`0x${low}`);
}

/** The local cluster that the blog runs on. */
export class BlogCluster {
  readonly #data: string;
  #api = '';
  /** Connection string for the in-process client, which discovers the servers through the cluster's HTTP API. */
  clientUrl = '';

  constructor(data: string) {
    this.#data = data;
  }

  async up(replicas: number): Promise<void> {
    const status = JSON.parse(await this.run('up', '--detach', '--json', '--replicas', String(replicas)));
    this.#api = status.endpoints.http;
    const router = new URL((await this.run('url')).trim());
    this.clientUrl = `understudy://${router.username}:${router.password}@${new URL(status.endpoints.http).host}${router.pathname}`;
  }

  async members(): Promise<readonly Member[]> {
    const response = await fetch(`${this.#api}/status`);
    return ((await response.json()) as { members: readonly Member[] }).members;
  }

  /** Returns the primary's name, or `nobody` while there is none. */
  async primary(): Promise<string> {
    return (await this.members()).find(member => member.role === 'primary')?.id ?? 'nobody';
  }

  /** Returns the WAL position that each member has written (primary) or replayed (replica), in bytes. */
  async walPositions(): Promise<ReadonlyMap<string, bigint>> {
    return new Map((await this.members()).map(({ id, replayLsn }) => [id, parseLsn(replayLsn)]));
  }

  async addReplica(): Promise<void> {
    await this.run('replica', 'add');
  }

  /** Makes the replicas replay each commit late, as if they were busy or far away, until the next failover. */
  async setLag(ms: number): Promise<void> {
    await this.run('test', 'lag', `${ms}ms`);
  }

  /** Simulates a crash by killing the primary's postmaster. Returns the member's name. */
  async killPrimary(): Promise<string> {
    const primary = (await this.members()).find(member => member.role === 'primary');
    if (primary?.postmasterPid) process.kill(primary.postmasterPid, 'SIGKILL');
    return primary?.id ?? 'nobody';
  }

  async down(): Promise<void> {
    await this.run('down');
  }

  async run(...args: string[]): Promise<string> {
    try {
      const { stdout } = await promisify(execFile)(process.execPath, [BIN, ...args, '--data', this.#data], {
        env: { ...process.env, NO_COLOR: '1' },
      });
      return stdout;
    } catch (error) {
      // The command's stderr explains the problem and how to fix it.
      throw new Error((error as { stderr?: string }).stderr?.trim() || (error as Error).message, { cause: error });
    }
  }
}
