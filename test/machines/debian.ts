// Boots a Debian machine with systemd in Linux namespaces, for tests that follow the operating guides.

import type { ChildProcess } from 'node:child_process';
import { chmodSync, copyFileSync, cpSync, openSync, readFileSync, writeFileSync } from 'node:fs';
import { basename, join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { type ProcessResult, run } from '../support/program.ts';
import { until } from '../support/wait.ts';
import type { Network } from './network.ts';

const BOOT = fileURLToPath(new URL('boot.sh', import.meta.url));
const PATH = '/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin';

/**
 * Offline stand-ins for two installers. They only check that the requested packages are already installed, as they are
 * where tests run.
 */
const INSTALLERS = {
  'apt-get': '#!/bin/bash\nshift; for name in "$@"; do [[ $name = -* ]] || dpkg-query -W "$name" || exit 1; done\n',
  npm: '#!/bin/bash\n[ "$1 $2" = "install -g" ] && understudy --version\n',
};

/**
 * A Debian machine in its own namespaces, with systemd, the host's packages, and Understudy's npm packages installed.
 */
export class DebianMachine {
  readonly address: string;
  readonly #network: Network;
  readonly #process: ChildProcess;

  private constructor(network: Network, address: string, process_: ChildProcess) {
    this.#network = network;
    this.address = address;
    this.#process = process_;
  }

  /**
   * `layer` is a directory filled by `npm install -g --prefix`. `hosts` has the /etc/hosts lines by which the machines
   * resolve each other.
   */
  static async boot(
    network: Network,
    address: string,
    { name, layer, hosts }: { name: string; layer: string; hosts: string },
  ): Promise<DebianMachine> {
    network.add(address);
    const file = join(network.directory, `${name}.hosts`);
    writeFileSync(file, hosts);
    const log = openSync(join(network.directory, `${name}.log`), 'a');
    // The control group's name must have the prefix that the reaper looks for.
    const group = `${network.prefix}-${name}`;
    const child = network.spawn(address, ['unshare', '--mount', '--ipc', BOOT, group, network.directory, layer, file], {
      cwd: '/',
      log,
    });
    const machine = new DebianMachine(network, address, child);
    await until(`the boot of ${name}`, async () =>
      /^(running|degraded)/.test((await machine.run('systemctl is-system-running')).stdout),
    );
    for (const [program, text] of Object.entries(INSTALLERS)) {
      const path = machine.path(`/usr/local/sbin/${program}`);
      writeFileSync(path, text);
      chmodSync(path, 0o755);
    }
    return machine;
  }

  /** Runs a shell script as root on the machine. */
  run(script: string, timeoutMs = 60_000): Promise<ProcessResult> {
    const pid = this.#init;
    if (pid === null) return Promise.resolve({ code: null, stdout: '', stderr: 'it does not run yet' });
    const shell = ['env', '-i', `PATH=${PATH}`, 'HOME=/root', 'bash', '-c', `cd /root\n${script}`];
    const target = ['--target', pid, '--mount', '--uts', '--ipc', '--net', '--pid', '--cgroup'];
    return run('nsenter', [...target, ...shell], { timeoutMs });
  }

  /** Returns the host path of a file on the machine. */
  path(path: string): string {
    return `/proc/${this.#init}/root${path}`;
  }

  /** Copies files to the machine, like `scp -r`. */
  receive(source: string, directory: string): void {
    if (source.endsWith('/.')) cpSync(source.slice(0, -2), this.path(directory), { recursive: true });
    else copyFileSync(source, join(this.path(directory), basename(source)));
  }

  /** Destroys the machine and its disk permanently. */
  destroy(): void {
    this.#network.cut(this.address, 'all');
    this.#network.signalAll(this.address, 'SIGKILL');
  }

  /** The host PID of the machine's init process. */
  get #init(): string | null {
    let pid = String(this.#process.pid);
    // The process chain is ip, unshare, and then the machine's systemd.
    try {
      for (;;) {
        const command = readFileSync(`/proc/${pid}/comm`, 'utf8').trim();
        if (command === 'systemd') return pid;
        const [child] = readFileSync(`/proc/${pid}/task/${pid}/children`, 'utf8').trim().split(' ');
        if (!child) return null;
        pid = child;
      }
    } catch {
      return null;
    }
  }
}
