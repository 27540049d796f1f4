// Queries this machine's locales and C library version, to check that imported databases can be opened and will sort text the same way.

import { runCommand } from './command.ts';

const TIMEOUT_MS = 5000;

/** Normalizes a locale name as glibc does (_nl_normalize_codeset), so that `en_US.UTF-8` equals `en_US.utf8`. Pure. */
export function normalLocale(name: string): string {
  const [, language = name, codeset = '', modifier = ''] = /^([^.@]*)(?:[.]([^@]*))?(@.*)?$/.exec(name) ?? [];
  const plain = codeset.toLowerCase().replace(/[^a-z0-9]/g, '');
  return `${language}${plain === '' ? '' : `.${plain}`}${modifier}`;
}

/** Returns the locales in `names` that are not installed. Returns an empty list if `locale -a` fails. */
export async function missingLocales(names: readonly string[]): Promise<readonly string[]> {
  const answer = await outputOf('locale', ['-a']);
  if (answer === null) return [];
  const there = new Set(['C', 'POSIX', ...answer.split('\n').map(normalLocale)]);
  return names.filter(name => !there.has(normalLocale(name)));
}

/** Returns the glibc version, such as `2.36`, or null with another C library. */
export async function libcVersion(): Promise<string | null> {
  return /^glibc (\S+)/.exec((await outputOf('getconf', ['GNU_LIBC_VERSION'])) ?? '')?.[1] ?? null;
}

async function outputOf(program: string, args: readonly string[]): Promise<string | null> {
  const done = await runCommand(null, program, args, { timeoutMs: TIMEOUT_MS }).catch(() => null);
  return done?.exitCode === 0 ? done.stdout : null;
}
