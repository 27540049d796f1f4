// Simulates machines as Linux network namespaces on a bridge, with partitions, packet loss and delay.

import { type ChildProcess, spawn, spawnSync } from 'node:child_process';
import { once } from 'node:events';
import { chmodSync, mkdtempSync } from 'node:fs';
import { Socket } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { fileURLToPath } from 'node:url';

const RELAY = fileURLToPath(new URL('delay-relay.mjs', import.meta.url));
const FIRST_RELAY_PORT = 20_001;
/** Added to the last byte of a machine's address to get the address of its relay. */
const RELAY_ADDRESS_OFFSET = 100;

/** The direction in which packets are dropped, as seen from the affected machine. */
export type Direction = 'both' | 'out' | 'in';

/**
 * A private network on the host: a bridge, and one namespace per simulated machine. Needs root. A separate process
 * (reaper.mjs) removes everything however the test ends.
 */
export class Network {
  readonly directory: string;
  /** The first three bytes of all addresses. */
  readonly #subnet: string;
  /** The name prefix of everything that belongs to this network. */
  readonly prefix: string;
  readonly #reaper: ChildProcess;
  readonly #names = new Map<string, string>();
  readonly #relays = new Map<string, ChildProcess>();

  constructor() {
    this.prefix = `us${process.pid}`;
    this.#subnet = `10.${77 + Number(process.env['VITEST_POOL_ID'] ?? 0)}.${1 + (process.pid % 250)}`;
    this.directory = mkdtempSync(join(tmpdir(), 'understudy-machines-'));
    // PostgreSQL's account must be able to traverse the directory.
    chmodSync(this.directory, 0o755);
    const reaper = fileURLToPath(new URL('reaper.mjs', import.meta.url));
    this.#reaper = spawn(process.execPath, [reaper, this.prefix, this.directory], {
      stdio: ['pipe', 'ignore', 'inherit'],
      detached: true,
    });
    ip('link', 'add', this.prefix, 'type', 'bridge');
    ip('addr', 'add', `${this.#subnet}.254/24`, 'dev', this.prefix);
    ip('link', 'set', this.prefix, 'up');
  }

  address(number: number): string {
    return `${this.#subnet}.${number}`;
  }

  /** Gives this process another address, so that some of its clients can be cut off. `stream` is an option of pg. */
  addApplication(number: number): { readonly address: string; readonly stream: () => Socket } {
    const address = this.address(number);
    ip('addr', 'add', `${address}/24`, 'dev', this.prefix);
    const stream = (): Socket => {
      const socket = new Socket();
      const connect = socket.connect.bind(socket);
      return Object.assign(socket, {
        connect: (port: number, host: string) => connect({ port, host, localAddress: address }),
      });
    };
    return { address, stream };
  }

  /** Makes the machine drop the packets of each connection from `peer` that has been silent for `seconds`. */
  forgetIdleConnections(address: string, peer: string, seconds: number): void {
    this.#nft(address, [
      `add rule inet cut in ip saddr ${peer} ct state invalid drop`,
      `add rule inet cut out ip daddr ${peer} ct state invalid drop`,
    ]);
    const settings = '/proc/sys/net/netfilter/nf_conntrack_tcp';
    const script = `echo 0 >${settings}_loose && echo ${seconds} >${settings}_timeout_established`;
    ip('netns', 'exec', this.#namespace(address), 'sh', '-c', script);
  }

  /** Adds a machine with this address. */
  add(address: string): void {
    const namespace = `${this.prefix}-${address.split('.').at(-1)}`;
    const [outside, inside] = [`v${namespace.slice(2)}`.slice(0, 15), 'eth0'];
    ip('netns', 'add', namespace);
    ip('link', 'add', outside, 'type', 'veth', 'peer', 'name', inside, 'netns', namespace);
    ip('link', 'set', outside, 'master', this.prefix);
    ip('link', 'set', outside, 'up');
    ip('-n', namespace, 'addr', 'add', `${address}/24`, 'dev', inside);
    ip('-n', namespace, 'link', 'set', inside, 'up');
    ip('-n', namespace, 'link', 'set', 'lo', 'up');
    this.#names.set(address, namespace);
    this.heal(address);
  }

  /** Silently drops all packets between this machine and the others, including those of open connections. */
  cut(address: string, others: readonly string[] | 'all', direction: Direction = 'both'): void {
    const rules: string[] = [];
    for (const [chain, side, device] of [
      ['out', 'daddr', 'oifname'],
      ['in', 'saddr', 'iifname'],
    ] as const) {
      if (direction !== 'both' && direction !== chain) continue;
      const which = others === 'all' ? '' : `ip ${side} { ${others.join(', ')} } `;
      rules.push(`add rule inet cut ${chain} ${device} eth0 ${which}drop`);
    }
    this.#nft(address, rules);
  }

  /** Like `cut`, but only for connections to these ports, on this machine or on any other. */
  cutPorts(address: string, ports: readonly number[]): void {
    const links = ['out oifname eth0', 'in iifname eth0'];
    const matches = ['sport', 'dport'].map(side => `tcp ${side} { ${ports.join(', ')} }`);
    this.#nft(
      address,
      links.flatMap(link => matches.map(match => `add rule inet cut ${link} ${match} drop`)),
    );
  }

  /**
   * Takes the machine's link down. After a mere `cut` its kernel still answers ARP, even for an address that has moved
   * to another machine.
   */
  unplug(address: string): void {
    ip('-n', this.#namespace(address), 'link', 'set', 'eth0', 'down');
  }

  /** Removes all cuts of this machine. */
  heal(address: string): void {
    this.#nft(address, [
      'add table inet cut',
      'flush table inet cut',
      'add chain inet cut out { type filter hook output priority 0; }',
      'add chain inet cut in { type filter hook input priority 0; }',
    ]);
  }

  /** Drops this percentage of the packets that leave the machine. */
  dropPackets(address: string, percent: number): void {
    this.#nft(address, [`add rule inet cut out oifname eth0 numgen random mod 100 < ${percent} drop`]);
  }

  /**
   * Delays this machine's traffic to those ports of the others, in both directions, and resets open connections. The
   * traffic goes through a relay on the machine, so the kernel does not need netem.
   */
  async delay(address: string, others: readonly string[], ports: readonly number[], delayMs: number): Promise<void> {
    const relayAddress = this.#relayAddress(address);
    const routes = others.filter(other => other !== address).flatMap(host => ports.map(port => ({ host, port })));
    const at = (index: number): number => FIRST_RELAY_PORT + index;
    const command = routes.map(({ host, port }, i) => `${at(i)}=${host}:${port}`);
    ip('-n', this.#namespace(address), 'addr', 'add', `${relayAddress}/24`, 'dev', 'eth0');
    const relay = this.spawn(address, [process.execPath, RELAY, String(delayMs), relayAddress, ...command], {
      cwd: this.directory,
      log: 'pipe',
    });
    await once(relay.stdout!, 'data');
    this.#relays.set(address, relay);
    this.#nft(address, [
      'add table ip delay',
      'add chain ip delay out { type nat hook output priority -100; }',
      ...routes.flatMap(({ host, port }, i) => [
        `add rule ip delay out ip saddr != ${relayAddress} ip daddr ${host} tcp dport ${port} redirect to :${at(i)}`,
        `add rule inet cut out ip saddr != ${relayAddress} ip daddr ${host} tcp dport ${port} reject with tcp reset`,
      ]),
    ]);
  }

  /** Removes this machine's delay, which closes the connections that went through the relay. */
  async removeDelay(address: string): Promise<void> {
    const relay = this.#relays.get(address);
    if (!relay) return;
    this.#relays.delete(address);
    this.#nft(address, ['delete table ip delay']);
    const ended = once(relay, 'exit');
    relay.kill('SIGKILL');
    await ended;
    ip('-n', this.#namespace(address), 'addr', 'del', `${this.#relayAddress(address)}/24`, 'dev', 'eth0');
  }

  #relayAddress(address: string): string {
    return this.address(RELAY_ADDRESS_OFFSET + Number(address.split('.').at(-1)));
  }

  /** Starts a program on a machine. */
  spawn(
    address: string,
    command: readonly string[],
    options: { cwd: string; log: number | 'pipe'; env?: NodeJS.ProcessEnv },
  ): ChildProcess {
    return spawn('ip', ['netns', 'exec', this.#namespace(address), ...command], {
      cwd: options.cwd,
      stdio: ['ignore', options.log, options.log],
      env: { ...process.env, NO_COLOR: '1', ...options.env },
    });
  }

  /** Signals all processes of a machine. SIGKILL simulates its loss, and SIGSTOP a hang. */
  signalAll(address: string, signal: NodeJS.Signals): void {
    const pids = ip('netns', 'pids', this.#namespace(address)).split('\n').filter(Boolean).map(Number);
    for (const pid of pids) {
      try {
        process.kill(pid, signal);
      } catch {
        // The process has already exited.
      }
    }
  }

  /** Removes the whole network, and resolves when that is done. */
  async remove(): Promise<void> {
    const done = new Promise(resolve => this.#reaper.once('exit', resolve));
    this.#reaper.stdin!.end();
    await done;
  }

  #namespace(address: string): string {
    const name = this.#names.get(address);
    if (!name) throw new Error(`there is no machine ${address}`);
    return name;
  }

  #nft(address: string, commands: readonly string[]): void {
    const { status, stderr } = spawnSync('ip', ['netns', 'exec', this.#namespace(address), 'nft', '-f', '-'], {
      input: `${commands.join('\n')}\n`,
      encoding: 'utf8',
    });
    if (status !== 0) throw new Error(`nft on ${address}: ${stderr}`);
  }
}

function ip(...args: string[]): string {
  const { status, stdout, stderr } = spawnSync('ip', args, { encoding: 'utf8' });
  if (status !== 0) throw new Error(`ip ${args.join(' ')}: ${stderr}`);
  return stdout;
}
