// A cluster as it runs on several machines, here on one: etcd, proxies, and member services that each have their own
// disk. All processes of a member work in that member's directory, which is how they are found.

import { type ChildProcess, spawn } from 'node:child_process';
import { once } from 'node:events';
import { closeSync, mkdirSync, mkdtempSync, openSync, readFileSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { parse, stringify } from 'yaml';
import type { StatusDocument } from '../../packages/server/src/api/types.ts';
import { EtcdCluster } from '../support/etcd-fixture.ts';
import { freePort } from '../support/free-port.ts';
import { signalAll } from '../support/freeze.ts';
import { findProcessesUsing, trackSharedMemory } from '../support/leaks.ts';
import { type MemberService, MemberServiceFactory } from '../support/member-services.ts';
import { expectSuccess, type ProcessResult, run } from '../support/program.ts';
import { has } from '../support/requirements.ts';
import { isSettled } from '../support/settled.ts';
import { until, untilStatus } from '../support/wait.ts';
import { hasLoopDisks, LoopDisk } from './loop-disk.ts';
import { type Api, getJson } from './observer.ts';
import type { Period } from './status-checker.ts';

/** Removes the cluster in directory $1 when its input closes, so that even a killed run leaves no frozen disk. */
const CLEANUP_SCRIPT = `read -r _
for disk in "$1"/*/disk; do fsfreeze --unfreeze "$disk"; done
for signal in STOP KILL; do
  for p in /proc/[0-9]*; do cd -P "$p/cwd" && case "$PWD/" in "$1"/*) [ "$p" = /proc/$$ ] || kill -$signal "\${p#/proc/}";; esac; done
done
cd /; umount --lazy "$1"/*/disk "$1"; rm -rf "$1"`;

export interface ServiceClusterOptions {
  /** With more than one, each proxy has two workers, and clients connect through HAProxy. */
  readonly proxies?: number | undefined;
  /** Returns further settings for the member or proxy with this name. */
  readonly settings?: (name: string) => object;
}

export class ServiceCluster {
  readonly parent: string = mkdtempSync(join(tmpdir(), 'understudy-chaos-'));
  readonly etcdOutages: Period[] = [];
  /** The ports of the proxies themselves. With several, `url` leads to a load balancer. */
  readonly proxyPorts: number[] = [];
  readonly #members: MemberService[] = [];
  readonly #removeSharedMemory = trackSharedMemory();
  readonly #cleanup: ChildProcess;
  readonly #etcd: EtcdCluster;
  readonly #bin: string;
  #url = '';

  private constructor(etcd: EtcdCluster, bin: string) {
    this.#etcd = etcd;
    this.#bin = bin;
    this.#cleanup = spawn('sh', ['-c', CLEANUP_SCRIPT, 'sh', this.parent], {
      stdio: ['pipe', 'ignore', 'ignore'],
      detached: true,
    });
  }

  /** Prints what is missing, as `has` does. */
  static isSupported(): boolean {
    return has('etcd') && hasLoopDisks();
  }

  /** Resolves when the cluster is healthy. `bin` is the path of the `understudy` command. */
  static async start(replicas: number, bin: string, options: ServiceClusterOptions = {}): Promise<ServiceCluster> {
    const cluster = new ServiceCluster(await EtcdCluster.start(1), bin);
    try {
      await cluster.#start(replicas + 1, options);
      return cluster;
    } catch (error) {
      await cluster.destroy();
      throw error;
    }
  }

  get url(): string {
    return this.#url;
  }

  get apis(): readonly Api[] {
    return this.#members.map(({ name, httpPort }) => ({ member: name, httpPort }));
  }

  disk(member: string): LoopDisk {
    return new LoopDisk(join(this.parent, member, 'disk'));
  }

  memberDirectory(member: string): string {
    return join(this.#data(member), 'members', member);
  }

  command(...args: string[]): Promise<ProcessResult> {
    return this.#members[0]!.operate(...args);
  }

  /**
   * Returns the status of a member that sees a problem, if there is one, with the PIDs of all agents. Rejects unless
   * all members answer with the same term.
   */
  async status(): Promise<StatusDocument> {
    const all = await Promise.all(this.apis.map(api => getJson<StatusDocument>(api, '/status')));
    const status = all.find(each => !isSettled(each)) ?? all[0]!;
    if (all.some(({ term }) => term !== status.term)) throw new Error('the members report different terms');
    const local = all.flatMap(({ members }) => members.filter(({ agentPid }) => agentPid !== null));
    const agentPidOf = (id: string): number | null => local.find(member => member.id === id)?.agentPid ?? null;
    return { ...status, members: status.members.map(member => ({ ...member, agentPid: agentPidOf(member.id) })) };
  }

  waitForStatus(
    what: string,
    matches: (status: StatusDocument) => boolean,
    timeoutMs?: number,
  ): Promise<StatusDocument> {
    return untilStatus(what, matches, [() => this.status()], timeoutMs);
  }

  /** Kills all processes of these members and discards their unsynced writes. They start again after `work`. */
  async whilePoweredOff(members: readonly string[], work: () => Promise<unknown>): Promise<void> {
    const pids = (): number[] => members.flatMap(id => findProcessesUsing(join(this.parent, id)).map(({ pid }) => pid));
    const disks = members.map(id => this.disk(id));
    // No process may live to see the errors of its disk, or the end of another process.
    signalAll(pids(), 'SIGSTOP');
    await Promise.all(disks.map(disk => disk.cutPower()));
    for (const disk of disks)
      await until(`the unmounting of ${disk.path}`, () => {
        signalAll(pids(), 'SIGKILL');
        return disk.unmount().then(
          () => true,
          () => false,
        );
      });
    try {
      await work();
    } finally {
      for (const disk of disks) await disk.mount();
      for (const id of members) this.#spawn('member', join(this.parent, id));
    }
  }

  /** etcd hangs (SIGSTOP) or is gone (SIGKILL) until `work` has ended. */
  async withoutEtcd(signal: 'SIGSTOP' | 'SIGKILL', work: () => Promise<unknown>): Promise<void> {
    await this.#etcd.signal(0, signal);
    const fromMs = performance.now();
    await work();
    this.etcdOutages.push({ fromMs, toMs: performance.now() });
    if (signal === 'SIGSTOP') await this.#etcd.signal(0, 'SIGCONT');
    else this.#etcd.startNode(0);
    await this.#etcd.waitUntilHealthy();
  }

  async destroy(): Promise<void> {
    this.#cleanup.stdin!.end();
    await once(this.#cleanup, 'exit');
    await this.#etcd.stop();
    this.#removeSharedMemory();
  }

  async #start(size: number, { proxies = 1, settings = () => ({}) }: ServiceClusterOptions): Promise<void> {
    // With their images in memory, the disks are independent of each other, as those of several machines are.
    expectSuccess(await run('mount', ['-t', 'tmpfs', '-o', 'size=75%,mode=755', 'understudy-chaos', this.parent]));
    const factory = await MemberServiceFactory.create(
      this.parent,
      this.#etcd.endpoints,
      { provider: 'embedded' },
      'postgres',
    );
    for (let i = 1; i <= size; i++) {
      const id = `n${i}`;
      this.#members.push(
        await factory.write(id, null, { initialMembers: size, data: this.#data(id), ...settings(id) }),
      );
      await this.disk(id).create();
      this.#spawn('member', join(this.parent, id));
    }
    const first = this.#members[0]!;
    const { cluster, secrets, etcd } = parse(readFileSync(first.file, 'utf8'));
    const workers = Math.min(proxies, 2);
    const ports = this.proxyPorts;
    for (let i = 1; i <= proxies; i++) {
      const [name, port, home] = [`p${i}`, await freePort(), join(this.parent, `p${i}`)];
      const own = { name, port, host: '127.0.0.1', data: join(home, 'data'), proxy: { workers } };
      mkdirSync(home);
      writeFileSync(join(home, 'proxy.yaml'), stringify({ cluster, secrets, etcd, ...own, ...settings(name) }));
      this.#spawn('proxy', home);
      ports.push(port);
    }
    const port = proxies === 1 ? ports[0]! : await this.#startBalancer(ports);
    this.#url = `postgres://postgres:${first.secrets.superuser}@127.0.0.1:${port}/postgres`;
    await this.waitForStatus(
      'a healthy cluster with its proxies',
      s => isSettled(s) && s.members.length === size && s.router.traffic?.load?.workers === proxies * workers,
      300_000,
    );
  }

  /** Returns the port of an HAProxy that sends each connection to the next of these ports. */
  async #startBalancer(ports: readonly number[]): Promise<number> {
    const port = await freePort();
    const servers = ports.map(each => `  server p${each} 127.0.0.1:${each}`);
    const timeouts = ['connect 5s', 'client 1h', 'server 1h'].map(timeout => `  timeout ${timeout}`);
    const lines = ['global', '  maxconn 2000', 'listen postgresql', `  bind 127.0.0.1:${port}`, '  balance roundrobin'];
    writeFileSync(join(this.parent, 'haproxy.cfg'), [...lines, ...timeouts, ...servers, ''].join('\n'));
    if (!has('haproxy')) throw new Error('several proxies need haproxy');
    spawn('haproxy', ['-db', '-f', 'haproxy.cfg'], { cwd: this.parent, stdio: 'ignore', detached: true });
    return port;
  }

  #data(member: string): string {
    return join(this.disk(member).path, 'understudy');
  }

  #spawn(kind: 'member' | 'proxy', cwd: string): void {
    const log = openSync(join(cwd, `${kind}.log`), 'a');
    spawn(process.execPath, [this.#bin, kind, '--config', `${kind}.yaml`], {
      cwd,
      stdio: ['ignore', log, log],
      detached: true,
    });
    closeSync(log);
  }
}
