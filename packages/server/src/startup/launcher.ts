// Runs a bundled program with V8's code cache, which saves parsing and compiling it again at every start. build.mjs
// writes a small entry point for each program, which calls this module.

import { readFileSync } from 'node:fs';
import { createRequire } from 'node:module';
import { dirname } from 'node:path';
import { setFlagsFromString } from 'node:v8';
import { Script } from 'node:vm';
import { readCacheEntry, writeCacheEntry } from './cache.ts';

/** The cache holds the functions that have run by then, which are those of the program's start. */
const SAVE_AFTER_MS = 5000;

/**
 * V8 options for a process that mostly waits. V8 then keeps its young generation at its initial size, and compacts the
 * old one sooner (docs/internals/memory.md). The proxy and the archiver allocate too quickly for that.
 */
const SMALL_HEAP_FLAGS = '--semi-space-growth-factor=1 --optimize-for-size';
/**
 * Node.js has its own modules precompiled, but V8 rejects that code under any other options than the default ones. So
 * the options are not on the command line, and these modules are loaded first.
 */
const PRELOADED_MODULES = ['child_process', 'crypto', 'dns', 'fs/promises', 'net', 'stream/promises', 'tls'];

export interface BundledProgram {
  /** The absolute path of an ASCII file with one function of CommonJS's arguments. It must not use `import()`. */
  readonly file: string;
  /** A hash of that file. V8 checks only that cached code belongs to a source of the same length. */
  readonly digest: string;
}

export interface LaunchOptions {
  /** Distinguishes runs that use different parts of the program. */
  readonly variant?: string;
  readonly hasSmallHeap?: boolean;
}

/** Runs the program and returns its exports. */
export function launch(
  { file, digest }: BundledProgram,
  { variant = '', hasSmallHeap = false }: LaunchOptions,
): unknown {
  const require = createRequire(file);
  if (hasSmallHeap) {
    for (const name of PRELOADED_MODULES) require(`node:${name}`);
    setFlagsFromString(SMALL_HEAP_FLAGS);
  }
  const { version, arch, execArgv, env } = process;
  const key = JSON.stringify(['code', file, digest, variant, version, arch, execArgv, env['NODE_OPTIONS']]);
  const cachedData = readCacheEntry(key) ?? undefined;
  const script = new Script(readFileSync(file, 'latin1'), { filename: file, ...(cachedData && { cachedData }) });
  if (cachedData === undefined || script.cachedDataRejected) saveAfterStart(key, script);
  const module = { exports: {} };
  script.runInThisContext()(module, require, file, dirname(file));
  return module.exports;
}

function saveAfterStart(key: string, script: Script): void {
  const save = (exitCode: number): void => {
    process.off('exit', save);
    // A program that has failed may have compiled little.
    if (exitCode === 0) writeCacheEntry(key, () => script.createCachedData());
  };
  process.on('exit', save);
  setTimeout(save, SAVE_AFTER_MS, 0).unref();
}
