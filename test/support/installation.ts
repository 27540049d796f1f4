// conda-forge's PostgreSQL behind wrapper scripts, with the locale en_US.UTF-8 and a C library that a test can replace.

import { execFileSync } from 'node:child_process';
import { mkdirSync, readdirSync, symlinkSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { choosePostgresOsAccount } from '@understudy/os';
import { ensureCondaBinaries } from '@understudy/postgres/install';

/** Sorts backwards, so that every index of the old order is wrong. */
const NEWER_LIBRARY = `int strcmp(const char *, const char *);
  const char *gnu_get_libc_version(void) { return "2.99"; }
  int strcoll(const char *a, const char *b) { return strcmp(b, a); }
  int strcoll_l(const char *a, const char *b, void *locale) { return strcmp(b, a); }`;

export class TestInstallation {
  readonly binDirectory: string;
  readonly #library: string;

  private constructor(directory: string) {
    this.binDirectory = join(directory, 'bin');
    this.#library = join(directory, 'newer.so');
  }

  /** Needs micromamba, and glibc's locale C.utf8. */
  static async create(directory: string, major: number): Promise<TestInstallation> {
    const installation = new TestInstallation(directory);
    const real = await ensureCondaBinaries(major, await choosePostgresOsAccount());
    const library = installation.#library;
    mkdirSync(installation.binDirectory, { recursive: true });
    symlinkSync('/usr/lib/locale/C.utf8', join(directory, 'en_US.utf8'));
    const prelude = `#!/bin/sh\nexport LOCPATH=${directory}\n[ ! -e ${library} ] || export LD_PRELOAD=${library}\n`;
    for (const name of readdirSync(real))
      writeFileSync(join(installation.binDirectory, name), `${prelude}exec ${real}/${name} "$@"\n`, { mode: 0o755 });
    return installation;
  }

  /** Takes effect at each server's next start. Needs cc. */
  replaceLibrary(): void {
    execFileSync('cc', ['-shared', '-fPIC', '-xc', '-o', this.#library, '-'], { input: NEWER_LIBRARY });
  }
}
