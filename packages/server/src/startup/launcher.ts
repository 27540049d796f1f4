// Runs a bundled program with V8's code cache, which saves parsing and compiling it again at every start. build.mjs
// writes a small entry point for each program, which calls this module.

import { readFileSync } from 'node:fs';
import { createRequire } from 'node:module';
import { dirname } from 'node:path';
import { setFlagsFromString } from 'node:v8';
import { Script } from 'node:vm';
import { readCacheEntry, writeCacheEntry } from './cache.ts';

/** A program has usually started by then. The cache gets the functions that have run so far. */
const STARTED_AFTER_MS = 3000;

/**
 * V8 options for a process that mostly waits. V8 then shrinks its young generation for good, and compacts the old one
 * sooner (docs/internals/memory.md). The proxy and the archiver allocate too quickly for that.
 */
const SMALL_HEAP_FLAGS = '--semi-space-growth-factor=1 --optimize-for-size';

/**
 * V8 options that leave WebAssembly to the baseline compiler. Optimizing the SQL parser would begin with the first
 * statement, take 30 MB that the process never returns, and gain little (docs/internals/memory.md).
 */
const BASELINE_WASM_FLAGS = '--no-wasm-dynamic-tiering --no-wasm-tier-up';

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
  readonly hasBaselineWasm?: boolean;
}

/** Runs the program and returns its exports. */
export function launch(
  { file, digest }: BundledProgram,
  { variant = '', hasSmallHeap = false, hasBaselineWasm = false }: LaunchOptions,
): unknown {
  // This comes first, so that the program's cached code is written and read under the same options.
  if (hasBaselineWasm) setFlagsFromString(BASELINE_WASM_FLAGS);
  const { version, arch, execArgv, env } = process;
  const key = JSON.stringify(['code', file, digest, variant, version, arch, execArgv, env['NODE_OPTIONS']]);
  const cachedData = readCacheEntry(key) ?? undefined;
  const script = new Script(readFileSync(file, 'latin1'), { filename: file, ...(cachedData && { cachedData }) });
  let needsSaving = cachedData === undefined || script.cachedDataRejected;
  const save = (): void => {
    if (needsSaving) writeCacheEntry(key, () => script.createCachedData());
    needsSaving = false;
  };
  // A program that has failed may have compiled little.
  process.on('exit', exitCode => exitCode === 0 && save());
  setTimeout(() => {
    save();
    // This comes last, because V8 rejects code that was compiled under other options, even that of Node's own modules.
    if (hasSmallHeap) setFlagsFromString(SMALL_HEAP_FLAGS);
  }, STARTED_AFTER_MS).unref();
  const module = { exports: {} };
  script.runInThisContext()(module, createRequire(file), file, dirname(file));
  return module.exports;
}
