// Queries this machine's locales and C library version, to check that imported databases can be opened and will sort
// text the same way.

import { runCommand } from '../os/command.ts';

const TIMEOUT_MS = 5000;

/** Normalizes a locale name as glibc does (_nl_normalize_codeset), so that `en_US.UTF-8` equals `en_US.utf8`. */
export function normalizeLocale(name: string): string {
  const [, language = name, codeset = '', modifier = ''] = /^([^.@]*)(?:[.]([^@]*))?(@.*)?$/.exec(name) ?? [];
  const normalizedCodeset = codeset.toLowerCase().replace(/[^a-z0-9]/g, '');
  return `${language}${normalizedCodeset === '' ? '' : `.${normalizedCodeset}`}${modifier}`;
}

/** Returns the locales in `names` that are not installed. Returns an empty list if `locale -a` fails. */
export async function findMissingLocales(names: readonly string[]): Promise<readonly string[]> {
  const output = await tryCommand('locale', ['-a']);
  if (output === null) return [];
  const installed = new Set(['C', 'POSIX', ...output.split('\n').map(normalizeLocale)]);
  return names.filter(name => !installed.has(normalizeLocale(name)));
}

/** Returns the glibc version, such as `2.36`, or null with another C library. */
export async function readLibcVersion(): Promise<string | null> {
  return /^glibc (\S+)/.exec((await tryCommand('getconf', ['GNU_LIBC_VERSION'])) ?? '')?.[1] ?? null;
}

async function tryCommand(program: string, args: readonly string[]): Promise<string | null> {
  const result = await runCommand(null, program, args, { timeoutMs: TIMEOUT_MS }).catch(() => null);
  return result?.exitCode === 0 ? result.stdout : null;
}
