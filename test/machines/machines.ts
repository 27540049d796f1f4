// Sets up and controls a multi-machine cluster in network namespaces.

import type { ChildProcess } from 'node:child_process';
import { mkdirSync, openSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import type pg from 'pg';
import type { ClusterEvent } from '../../packages/core/src/cluster/events.ts';
import type { SettingsResponse, StatusDocument, TermHistoryResponse } from '../../packages/server/src/api/types.ts';
import { createFetchWithCa } from '../../packages/server/src/cli/client/https-fetch.ts';
import { UNDERSTUDY_BIN } from '../support/cluster.ts';
import { type ProcessResult, run, waitForExit } from '../support/program.ts';
import { isSettled } from '../support/settled.ts';
import { untilStatus } from '../support/wait.ts';
import { Clocks } from './clocks.ts';
import { etcdLeader } from './etcd-leader.ts';
import { Network } from './network.ts';

/** Eight machines start at once, and two of them clone all data. */
const START_TIMEOUT_MS = 240_000;

const POSTGRES_PORT = 5433;

type ClockMode = 'one-clock' | 'own-clocks';
/** Whether etcd nodes, members and proxies have machines of their own, or share three. */
type Layout = 'separate' | 'shared';

/**
 * A cluster as set up in docs/operating/three-machines.md: three etcd nodes, three members and two proxies, each on its
 * own machine. With `startAsInGuide`, each of three machines has one of each.
 */
export class Machines {
  readonly network: Network;
  readonly etcd: readonly string[];
  readonly members: readonly string[];
  /** A machine for a fourth member, n4. Nothing runs on it until `startSpare`. */
  readonly spare: string;
  readonly proxies: readonly string[];
  /** By address. On a machine with several services, this is the member. */
  readonly #services = new Map<string, ChildProcess>();
  readonly #bin: string;
  readonly #installedBins = new Map<string, string>();
  /** The build that `command` runs. */
  commandBin: string;
  readonly #environment: NodeJS.ProcessEnv;
  /** Null if all machines use the host's clock. */
  readonly clocks: Clocks | null;
  commandTimeoutMs = 120_000;
  #token = '';
  #password = '';

  private constructor(environment: NodeJS.ProcessEnv, clocks: ClockMode, bin: string, layout: Layout) {
    this.#bin = bin;
    this.commandBin = bin;
    this.#environment = environment;
    this.network = new Network();
    this.clocks = clocks === 'own-clocks' ? new Clocks(join(this.network.directory, 'clocks')) : null;
    this.members = [21, 22, 23].map(n => this.network.address(n));
    this.etcd = layout === 'shared' ? this.members : [11, 12, 13].map(n => this.network.address(n));
    this.spare = this.network.address(24);
    this.proxies = layout === 'shared' ? this.members : [31, 32].map(n => this.network.address(n));
  }

  /**
   * `environment` holds settings for all services. With `own-clocks`, the members run Debian's PostgreSQL, each with an
   * adjustable clock.
   */
  static async start(
    environment: NodeJS.ProcessEnv = {},
    clocks: ClockMode = 'one-clock',
    bin: string = UNDERSTUDY_BIN,
    editFiles?: (machines: Machines) => Promise<void>,
  ): Promise<Machines> {
    return await new Machines(environment, clocks, bin, 'separate').#startOrStop(editFiles);
  }

  /** Starts three machines with default settings, each with an etcd node, a member and a proxy. */
  static async startAsInGuide(bin: string = UNDERSTUDY_BIN): Promise<Machines> {
    return await new Machines({}, 'one-clock', bin, 'shared').#startOrStop();
  }

  async #startOrStop(editFiles?: (machines: Machines) => Promise<void>): Promise<Machines> {
    try {
      await this.#start(editFiles);
      return this;
    } catch (error) {
      const logs = this.logs();
      await this.stop();
      throw new Error(`${(error as Error).message}\n${logs}`, { cause: error });
    }
  }

  /** Returns the client connection URL for one of the proxies. */
  url(proxy = 0): string {
    return `postgres://postgres:${this.#password}@${this.proxies[proxy]}:5432/postgres`;
  }

  /** Returns the options of a client that bypasses the proxies, and connects to the member at this address. */
  directLogin(address: string): pg.ClientConfig {
    const login = { user: 'postgres', password: this.#password, database: 'postgres' };
    return { host: address, port: POSTGRES_PORT, ...login, ssl: { ca: this.authority } };
  }

  /** The password of the role `postgres`. */
  get password(): string {
    return this.#password;
  }

  /** The cluster's CA certificate, in PEM format. */
  get authority(): string {
    return readFileSync(join(this.#files(this.members[0]!), 'ca.crt'), 'utf8');
  }

  /** Returns the address of the member with this name. */
  addressOf(member: string): string {
    return this.members[Number(member.slice(1)) - 1]!;
  }

  /** Runs `understudy …` against a member's API. */
  command(member: number, ...args: string[]): ReturnType<typeof run> {
    const ca = join(this.#files(this.members[member]!), 'ca.crt');
    const env = { UNDERSTUDY_TOKEN: this.#token, UNDERSTUDY_CA: ca, NODE_EXTRA_CA_CERTS: ca, NO_COLOR: '1' };
    return run(process.execPath, [this.commandBin, ...args, '--url', this.#api(member)], {
      env,
      timeoutMs: this.commandTimeoutMs,
    });
  }

  /** Returns the status that this member reports, or null if it responds with an error. */
  async status(member: number): Promise<StatusDocument | null> {
    const response = await this.#get(member, '/status', 1000);
    return response.ok ? ((await response.json()) as StatusDocument) : null;
  }

  async settings(member: number): Promise<SettingsResponse> {
    return (await (await this.#get(member, '/settings', 60_000)).json()) as SettingsResponse;
  }

  /** Returns the events in this member's log. */
  async events(member: number): Promise<readonly ClusterEvent[]> {
    const response = await this.#get(member, '/events?limit=1000', 5000);
    return ((await response.json()) as { events: readonly ClusterEvent[] }).events;
  }

  /** Returns the term history from the first member that responds. */
  async history(): Promise<TermHistoryResponse['terms']> {
    const asked = [0, 1, 2].map(member => this.#get(member, '/history', 5000));
    const response = await Promise.any(asked);
    return ((await response.json()) as TermHistoryResponse).terms;
  }

  /** Runs one statement with psql on a proxy's machine, through that proxy. Times out after three seconds. */
  psqlOn(proxy: string, sql: string, pgOptions: string): Promise<ProcessResult> {
    const child = this.network.spawn(
      proxy,
      ['psql', '-X', '-At', '-h', proxy, '-U', 'postgres', '-c', sql, 'postgres'],
      {
        cwd: this.network.directory,
        log: 'pipe',
        env: { PGPASSWORD: this.#password, PGOPTIONS: pgOptions, PGCONNECT_TIMEOUT: '3' },
      },
    );
    return waitForExit(child, undefined, 3000);
  }

  /** Returns the address of the etcd leader. Rejects if it is not among the nodes that are asked. */
  etcdLeader(asked: readonly string[] = this.etcd): Promise<string> {
    return etcdLeader(asked, this.#files(this.etcd[0]!));
  }

  /** Waits until one of the members reports a status that satisfies the predicate. */
  whenStatus(
    what: string,
    predicate: (status: StatusDocument) => boolean,
    timeoutMs?: number,
    asked: readonly number[] = [0, 1, 2],
  ): Promise<StatusDocument> {
    const each = asked.map(member => () => this.status(member));
    return untilStatus(what, predicate, each, timeoutMs);
  }

  /**
   * Waits until all three members report a healthy cluster in the same term. A member that was cut off keeps reporting
   * its old healthy status for a while.
   */
  async whenHealthy(timeoutMs?: number): Promise<StatusDocument> {
    const isHealthy = ({ verdict, members }: StatusDocument): boolean => verdict === 'healthy' && members.length === 3;
    for (let term = 0; ;) {
      const statuses: StatusDocument[] = [];
      for (const member of [0, 1, 2])
        statuses.push(
          await this.whenStatus(
            `a healthy status at member ${member}`,
            s => isHealthy(s) && s.term >= term,
            timeoutMs,
            [member],
          ),
        );
      term = Math.max(...statuses.map(s => s.term));
      if (statuses.every(s => s.term === term)) return statuses.at(-1)!;
    }
  }

  /** Waits until the cluster is healthy, and both replicas are synchronous standbys that stream. */
  async whenSettled(): Promise<StatusDocument> {
    await this.whenHealthy();
    return await this.whenStatus('a full cohort', status => isSettled(status) && status.durability.cohort.length === 2);
  }

  /** Starts this machine's services, as their unit files would. */
  startService(address: string): void {
    const cwd = this.#files(address);
    const log = openSync(join(this.network.directory, `${address}.log`), 'a');
    const env = { ...this.#environment, ...(this.members.includes(address) && this.clocks?.environment(address)) };
    for (const command of this.#listServiceCommands(address))
      this.#services.set(address, this.network.spawn(address, command, { cwd, log, env }));
  }

  /** Makes this machine's service run another build from its next start. */
  install(address: string, bin: string): void {
    this.#installedBins.set(address, bin);
  }

  isRunning(address: string): boolean {
    const service = this.#services.get(address);
    return service?.exitCode === null && service.signalCode === null;
  }

  startSpare(): void {
    if (!this.#services.has(this.spare)) this.network.add(this.spare);
    this.startService(this.spare);
  }

  /** Waits until the removed spare has stopped, and empties its disk. */
  async wipeSpare(): Promise<void> {
    await this.whenEnded(this.spare);
    rmSync(join(this.network.directory, 'data', 'n4'), { recursive: true, force: true });
  }

  /** Stops this machine's service as systemd would, and resolves with its exit code. */
  stopService(address: string): Promise<number | null> {
    const service = this.#services.get(address)!;
    service.kill('SIGTERM');
    return this.whenEnded(address);
  }

  /** Resolves with the exit code of this machine's service. */
  whenEnded(address: string): Promise<number | null> {
    const service = this.#services.get(address)!;
    return service.exitCode === null
      ? new Promise(resolve => service.once('exit', resolve))
      : Promise.resolve(service.exitCode);
  }

  /** Simulates the loss of a machine: kills its processes and drops all its packets. */
  lose(address: string): void {
    this.network.cut(address, 'all');
    this.network.signalAll(address, 'SIGKILL');
  }

  /** Brings a lost machine back. */
  revive(address: string): void {
    this.network.heal(address);
    this.startService(address);
  }

  logs(): string {
    const { directory } = this.network;
    const files = [...new Set([...this.members, ...this.proxies])].map(address => `${address}.log`);
    const data = ['n1', 'n2', 'n3'].flatMap(id => [`data/${id}/events.jsonl`, `data/${id}/log/${id}.log`]);
    return [...files, ...data, 'data/p1/log/proxy.log']
      .map(file => `--- ${file}\n${readTail(join(directory, file))}`)
      .join('\n');
  }

  async stop(): Promise<void> {
    await this.network.remove();
  }

  /** Runs `understudy init`, which writes the machines' files in place. */
  async init(...flags: string[]): Promise<void> {
    const out = join(this.network.directory, 'machines');
    const lists = [
      '--etcd',
      this.etcd.join(','),
      '--members',
      [...this.members, this.spare].join(','),
      '--proxies',
      this.proxies.join(','),
    ];
    const init = await run(process.execPath, [
      this.#bin,
      'init',
      ...flags,
      ...lists,
      '--out',
      out,
      '--data-dir',
      join(this.network.directory, 'data'),
    ]);
    if (init.code !== 0) throw new Error(`init ended with ${init.code}: ${init.stderr}`);
  }

  async #start(editFiles?: (machines: Machines) => Promise<void>): Promise<void> {
    await this.init();
    // The spare needs its files from `init`, but joins later. The creation of the cluster must not wait for it.
    for (const address of this.members) {
      const file = join(this.#files(address), 'member.yaml');
      writeFileSync(file, readFileSync(file, 'utf8').replace(/^initialMembers: 4$/m, 'initialMembers: 3'));
    }
    await editFiles?.(this);
    mkdirSync(join(this.network.directory, 'data'), { mode: 0o755 });
    const secrets = JSON.parse(readFileSync(join(this.#files('ca'), 'secrets.json'), 'utf8')) as {
      token: string;
      superuser: string;
    };
    this.#token = secrets.token;
    this.#password = secrets.superuser;
    for (const address of new Set([...this.etcd, ...this.members, ...this.proxies])) {
      this.network.add(address);
      this.startService(address);
    }
    await this.whenHealthy(START_TIMEOUT_MS);
    await this.whenStatus('both proxies', status => status.endpoints.router.includes(this.proxies[0]!));
  }

  #listServiceCommands(address: string): readonly (readonly string[])[] {
    const bin = this.#installedBins.get(address) ?? this.#bin;
    const understudy = (kind: string): string[] => [process.execPath, bin, kind, '--config', `${kind}.yaml`];
    return [
      ...(this.etcd.includes(address) ? [['etcd', '--config-file', 'etcd.yaml']] : []),
      ...(this.proxies.includes(address) ? [understudy('proxy')] : []),
      ...([...this.members, this.spare].includes(address) ? [understudy('member')] : []),
    ];
  }

  #files(address: string): string {
    return join(this.network.directory, 'machines', address);
  }

  #get(member: number, path: string, timeoutMs: number): Promise<Response> {
    return createFetchWithCa(this.authority)(`${this.#api(member)}${path}`, {
      headers: { authorization: `Bearer ${this.#token}` },
      signal: AbortSignal.timeout(timeoutMs),
    });
  }

  #api(member: number): string {
    return `https://${this.members[member]}:8008`;
  }
}

function readTail(file: string): string {
  try {
    return readFileSync(file, 'utf8').split('\n').slice(-12).join('\n');
  } catch {
    return '(no file)';
  }
}
