// Gives each simulated machine its own adjustable clock, through an LD_PRELOAD library (clock.c).

import { spawnSync } from 'node:child_process';
import { chmodSync, existsSync, mkdirSync, readdirSync, symlinkSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { fileURLToPath } from 'node:url';

const SOURCE = fileURLToPath(new URL('clock.c', import.meta.url));
const POSTGRES = '/usr/lib/postgresql/15/bin';

/**
 * An adjustable clock per machine, which applies to both the agent and PostgreSQL. Needs a C compiler and Debian's
 * PostgreSQL.
 */
export class Clocks {
  readonly #directory: string;

  /** `directory` holds the programs and clock files, and must be readable by PostgreSQL's account. */
  constructor(directory: string) {
    this.#directory = directory;
    mkdirSync(directory, { mode: 0o755 });
    const { status, stderr } = spawnSync('cc', ['-shared', '-fPIC', '-O2', '-o', this.#library, SOURCE], {
      encoding: 'utf8',
    });
    if (status !== 0) throw new Error(`the clock could not be compiled: ${stderr}`);
  }

  /** True if this system has the compiler and the PostgreSQL binaries. */
  static get isSupported(): boolean {
    return existsSync(POSTGRES) && spawnSync('cc', ['--version']).status === 0;
  }

  /** Returns the environment for this machine's programs. */
  environment(address: string): NodeJS.ProcessEnv {
    if (!existsSync(this.#file(address))) this.set(address, 0);
    return { ...this.#preload(address), UNDERSTUDY_PROVIDER: 'system', UNDERSTUDY_BIN_DIR: this.#programs(address) };
  }

  /** Sets how far the machine's clock is ahead of the others. A negative value puts it behind. */
  set(address: string, aheadMs: number): void {
    const offset = Buffer.alloc(8);
    offset.writeBigInt64LE(BigInt(aheadMs) * 1000n);
    // Overwrite in place, because the programs have mapped the file.
    writeFileSync(this.#file(address), offset, { flag: existsSync(this.#file(address)) ? 'r+' : 'w', mode: 0o644 });
  }

  get #library(): string {
    return join(this.#directory, 'clock.so');
  }

  #file(address: string): string {
    return join(this.#directory, `${address}.clock`);
  }

  #preload(address: string): Record<string, string> {
    return { LD_PRELOAD: this.#library, MACHINE_CLOCK: this.#file(address) };
  }

  /** The agent does not pass its environment on to PostgreSQL, so `postgres` is wrapped in a script that sets it. */
  #programs(address: string): string {
    const directory = join(this.#directory, `${address}-bin`);
    if (existsSync(directory)) return directory;
    mkdirSync(directory, { mode: 0o755 });
    for (const name of readdirSync(POSTGRES))
      if (name !== 'postgres') symlinkSync(join(POSTGRES, name), join(directory, name));
    const wrapper = join(directory, 'postgres');
    const settings = Object.entries(this.#preload(address)).map(([name, value]) => `${name}='${value}'`);
    writeFileSync(wrapper, `#!/bin/sh\nexport ${settings.join(' ')}\nexec ${POSTGRES}/postgres "$@"\n`);
    chmodSync(wrapper, 0o755);
    return directory;
  }
}
